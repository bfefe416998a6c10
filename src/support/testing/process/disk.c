/*
 * A library for LD_PRELOAD that injects the fault in the file that DISK_FAULT names. "write 28", "read 5" and "sync 5"
 * make that call fail with that errno on files below DISK_ROOT. "delay 300" makes every fsync take 300 microseconds.
 */

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))
#define ALIAS(name) EXPORT __attribute__((alias(#name)))
/* How often a waiting fsync rereads its delay. */
#define POLL_US 50000

/* The number of the current fault if it is of this kind, otherwise 0. */
static long fault(const char *kind) {
    char text[48] = "", word[16];
    long number;
    int saved = errno;
    int file = (int)syscall(SYS_openat, AT_FDCWD, getenv("DISK_FAULT"), O_RDONLY | O_CLOEXEC);
    if (file >= 0) {
        syscall(SYS_read, file, text, sizeof text - 1);
        syscall(SYS_close, file);
    }
    errno = saved;
    return sscanf(text, "%15s %ld", word, &number) == 2 && strcmp(word, kind) == 0 ? number : 0;
}

/* Whether this call on this file must fail. If so, sets errno. */
static int fails(const char *call, int fd) {
    const char *root = getenv("DISK_ROOT");
    int error = (int)fault(call);
    if (!root || !error)
        return 0;
    char link[64], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path) <= (ssize_t)strlen(root) || strncmp(path, root, strlen(root)) != 0)
        return 0;
    errno = error;
    return 1;
}

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

/* The real call counts toward the delay, so that the total does not depend on this machine's disk. */
static int sync_file(long call, int fd) {
    long began = now_us(), left;
    if (fails("sync", fd) || syscall(call, fd) < 0)
        return -1;
    while ((left = fault("delay") - (now_us() - began)) > 0)
        usleep(left < POLL_US ? left : POLL_US);
    return 0;
}

EXPORT ssize_t write(int fd, const void *bytes, size_t count) {
    return fails("write", fd) ? -1 : syscall(SYS_write, fd, bytes, count);
}

EXPORT ssize_t writev(int fd, const struct iovec *parts, int count) {
    return fails("write", fd) ? -1 : syscall(SYS_writev, fd, parts, count);
}

EXPORT ssize_t pwrite64(int fd, const void *bytes, size_t count, off_t at) {
    return fails("write", fd) ? -1 : syscall(SYS_pwrite64, fd, bytes, count, at);
}
ALIAS(pwrite64) ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at);

EXPORT ssize_t pread64(int fd, void *bytes, size_t count, off_t at) {
    return fails("read", fd) ? -1 : syscall(SYS_pread64, fd, bytes, count, at);
}

EXPORT int fsync(int fd) {
    return sync_file(SYS_fsync, fd);
}

EXPORT int fdatasync(int fd) {
    return sync_file(SYS_fdatasync, fd);
}
