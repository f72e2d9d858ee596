// `slow_syncs MILLISECONDS PROGRAM [ARGUMENT...]` runs the program with a pause in place of each fsync and fdatasync.
// The program keeps this process id. It needs Linux 5.0.
//
// A preloaded library would not reach etcd, because Go makes its system calls itself. strace would stop the program
// for each new thread and signal. A seccomp filter passes only these two calls to a child, which answers them late.

#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// Further syncs wait in the kernel.
#define WAITING_MAX 256
#define NS_PER_SECOND 1000000000

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * NS_PER_SECOND + time.tv_nsec;
}

// Returns the descriptor at which the syncs of this process and its children arrive.
static int intercept_syncs(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};

    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) return -1;
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
}

// All syncs take equally long, so they end in the order in which they began.
static void answer_late(int listener, int64_t delay_ns) {
    struct { uint64_t id; int64_t due_ns; } waiting[WAITING_MAX];
    uint64_t begun = 0, ended = 0;

    for (;;) {
        int64_t left_ns = begun == ended ? NS_PER_SECOND : waiting[ended % WAITING_MAX].due_ns - now_ns();
        if (left_ns <= 0) {
            // This fails if a signal has interrupted the call, which then arrives again.
            struct seccomp_notif_resp success = {.id = waiting[ended++ % WAITING_MAX].id};
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &success);
            continue;
        }

        struct pollfd events = {listener, begun - ended < WAITING_MAX ? POLLIN : 0, 0};
        struct timespec left = {left_ns / NS_PER_SECOND, left_ns % NS_PER_SECOND};
        struct seccomp_notif call = {0};
        if (ppoll(&events, 1, &left, NULL) > 0 && !ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            waiting[begun % WAITING_MAX].id = call.id;
            waiting[begun++ % WAITING_MAX].due_ns = now_ns() + delay_ns;
        }
    }
}

int main(int count, char **words) {
    if (count < 3) {
        fprintf(stderr, "usage: %s MILLISECONDS PROGRAM [ARGUMENT...]\n", words[0]);
        return 2;
    }

    int listener = intercept_syncs();
    pid_t program = getpid();
    pid_t child = listener < 0 ? -1 : fork();
    if (child < 0) {
        perror("cannot intercept syncs");
        return 1;
    }

    if (!child) {
        // Whoever started the program may wait until its pipes are closed.
        for (int stream = 0; stream < 3; stream++) close(stream);
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() == program) answer_late(listener, atoll(words[1]) * 1000000);
        return 0;
    }

    execvp(words[2], words + 2);
    perror(words[2]);
    return 1;
}
