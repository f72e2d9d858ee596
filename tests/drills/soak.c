// Loaded into each node of soak.py with LD_PRELOAD. It sets the time of day ahead, and leaves other clocks alone.
//
// DRILL_CLOCK names a file with the seconds to add, which the drill changes for all nodes at once.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *ahead_seconds;
static __typeof__(clock_gettime) *real;

__attribute__((constructor)) static void map_clock(void) {
    int file = open(getenv("DRILL_CLOCK"), O_RDONLY);
    ahead_seconds = mmap(NULL, sizeof *ahead_seconds, PROT_READ, MAP_SHARED, file, 0);
    if (ahead_seconds == MAP_FAILED) {
        perror("DRILL_CLOCK");
        abort();
    }
    close(file);
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // Another library's constructor may come before ours.
    if (!real) return syscall(SYS_clock_gettime, clock, time);

    if (real(clock, time)) return -1;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) time->tv_sec += *ahead_seconds;
    return 0;
}
