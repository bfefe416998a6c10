/*
 * A disk that fails: preloaded into a process, it lets writes to files below FAILING_ROOT, or reads or syncs of them, end with an error. The file that
 * FAILING_ORDER names says which, as a word and an error number: "write 28", "sync 5". As long as there is no such file all is well.
 */

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))
#define ALIAS(name) EXPORT __attribute__((alias(#name)))

/* The error number that was ordered for this call on this file; 0 if none was. */
static int ordered(const char *call, int fd) {
    const char *root = getenv("FAILING_ROOT"), *order = getenv("FAILING_ORDER");
    if (!root || !order)
        return 0;
    char text[32] = "", word[16], link[64], place[PATH_MAX];
    int file = (int)syscall(SYS_openat, AT_FDCWD, order, O_RDONLY | O_CLOEXEC), number;
    if (file < 0)
        return 0;
    ssize_t length = syscall(SYS_read, file, text, sizeof text - 1);
    syscall(SYS_close, file);
    if (length <= 0 || sscanf(text, "%15s %d", word, &number) != 2 || strcmp(word, call) != 0)
        return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    length = readlink(link, place, sizeof place);
    return length > (ssize_t)strlen(root) && strncmp(place, root, strlen(root)) == 0 ? number : 0;
}

#define FAIL(call, fd)                                                                                                                         \
    do {                                                                                                                                       \
        int saved = errno, error = ordered(call, fd);                                                                                          \
        errno = error ? error : saved;                                                                                                         \
        if (error)                                                                                                                             \
            return -1;                                                                                                                         \
    } while (0)

EXPORT ssize_t write(int fd, const void *bytes, size_t count) {
    FAIL("write", fd);
    return syscall(SYS_write, fd, bytes, count);
}

EXPORT ssize_t writev(int fd, const struct iovec *parts, int count) {
    FAIL("write", fd);
    return syscall(SYS_writev, fd, parts, count);
}

EXPORT ssize_t pwrite64(int fd, const void *bytes, size_t count, off_t at) {
    FAIL("write", fd);
    return syscall(SYS_pwrite64, fd, bytes, count, at);
}
ALIAS(pwrite64) ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at);

EXPORT ssize_t pread64(int fd, void *bytes, size_t count, off_t at) {
    FAIL("read", fd);
    return syscall(SYS_pread64, fd, bytes, count, at);
}

EXPORT int fsync(int fd) {
    FAIL("sync", fd);
    return (int)syscall(SYS_fsync, fd);
}

EXPORT int fdatasync(int fd) {
    FAIL("sync", fd);
    return (int)syscall(SYS_fdatasync, fd);
}
