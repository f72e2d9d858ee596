// Loaded into each node of disk.py with LD_PRELOAD. It counts and delays syncs, notes which part of each journal
// is not synced yet, and gives the node a boot id of its own.
//
// DRILL_DISK names a file with a `struct disk`, which the drill reads and writes too. DRILL_BOOT names a file with the
// boot id.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#define JOURNALS 1021
#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

// The bytes from `from` to `to` are written, but not synced. If two journals need one slot, the later one takes it,
// and a power loss spares the other.
struct journal {
    int64_t inode, from, to;
};

static volatile struct disk {
    int64_t syncs, delay_ms;
    struct journal journals[JOURNALS];
} *disk;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void map_disk(void) {
    int file = open(getenv("DRILL_DISK"), O_RDWR);
    disk = mmap(NULL, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (disk == MAP_FAILED) {
        perror("DRILL_DISK");
        abort();
    }
    close(file);
}

static int64_t inode_of(int file) {
    struct stat status;
    return fstat(file, &status) ? 0 : status.st_ino;
}

static int is_journal(int file) {
    char link[40], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    return length > 4 && !memcmp(path + length - 4, ".wal", 4);
}

int open64(const char *path, int flags, ...) {
    va_list more;
    va_start(more, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(more, int) : 0;
    va_end(more);

    int is_boot_id = !strcmp(path, "/proc/sys/kernel/random/boot_id");
    return REAL(open64)(is_boot_id ? getenv("DRILL_BOOT") : path, flags, mode);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t at) {
    __typeof__(pwrite64) *real = REAL(pwrite64);
    if (!is_journal(file)) return real(file, bytes, count, at);

    int64_t inode = inode_of(file), end = at + count;
    volatile struct journal *journal = &disk->journals[inode % JOURNALS];

    // The order of these steps leaves a true range, wherever the process is killed.
    pthread_mutex_lock(&lock);
    if (journal->inode != inode || journal->from >= journal->to) {
        journal->to = 0;
        journal->inode = inode;
        journal->from = at;
    }
    if (at < journal->from) journal->from = at;
    if (end > journal->to) journal->to = end;
    ssize_t written = real(file, bytes, count, at);
    pthread_mutex_unlock(&lock);
    return written;
}

static int sync_with(int (*real)(int), int file) {
    int64_t inode = inode_of(file);
    volatile struct journal *journal = &disk->journals[inode % JOURNALS];
    __atomic_add_fetch(&disk->syncs, 1, __ATOMIC_RELAXED);

    pthread_mutex_lock(&lock);
    int64_t covered = journal->inode == inode ? journal->to : 0;
    pthread_mutex_unlock(&lock);

    if (disk->delay_ms) usleep(disk->delay_ms * 1000);
    if (real(file)) return -1;

    pthread_mutex_lock(&lock);
    if (journal->inode == inode && covered > journal->from) journal->from = covered;
    pthread_mutex_unlock(&lock);
    return 0;
}

int fsync(int file) { return sync_with(REAL(fsync), file); }

int fdatasync(int file) { return sync_with(REAL(fdatasync), file); }
