/* A preloaded library that changes the clock and the disk that a node sees. At every call it reads
 * six native 64-bit numbers from a file in the node's directory:
 *
 *   0  milliseconds that are added to the wall clock, as if somebody had set it;
 *      monotonic clocks, timers and waits are not changed
 *   1  free disk space in bytes; negative: the real value
 *   2  milliseconds that are added to every sync of a file
 *   3  not 0: no file can be written in the directory of stored files
 *   4  milliseconds that are added to every read of a stored file's block
 *   5  milliseconds for which the process lives on after the exit handlers of its libraries */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *settings;

__attribute__((constructor)) static void map_settings(void) {
    const char *data = getenv("CIRO__NODE__DATA_DIR");
    char path[4096];
    if (!data || snprintf(path, sizeof path, "%s/../machine", data) >= (int)sizeof path) return;
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    void *map = mmap(NULL, 6 * sizeof *settings, PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (map != MAP_FAILED) settings = map;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = (int)syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && settings && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t offset = settings[0], ns = time->tv_nsec + (offset % 1000) * 1000000;
        time->tv_sec += offset / 1000 + (ns >= 1000000000) - (ns < 0);
        time->tv_nsec = (ns + 1000000000) % 1000000000;
    }
    return result;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    (void)zone;
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    time->tv_sec = now.tv_sec;
    time->tv_usec = now.tv_nsec / 1000;
    return result;
}

time_t time(time_t *out) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (out) *out = now.tv_sec;
    return now.tv_sec;
}

int statvfs(const char *path, struct statvfs *out) {
    struct statfs real;
    if (syscall(SYS_statfs, path, &real) != 0) return -1;
    memset(out, 0, sizeof *out);
    out->f_bsize = out->f_frsize = real.f_bsize;
    out->f_blocks = real.f_blocks, out->f_bfree = real.f_bfree, out->f_bavail = real.f_bavail;
    if (settings && settings[1] >= 0) out->f_bavail = settings[1] / out->f_frsize;
    return 0;
}

int statvfs64(const char *path, struct statvfs64 *out) { return statvfs(path, (struct statvfs *)out); }

static void delay(int setting) {
    if (settings && settings[setting] > 0) {
        struct timespec more = {.tv_sec = settings[setting] / 1000, .tv_nsec = settings[setting] % 1000 * 1000000};
        nanosleep(&more, NULL);
    }
}

__attribute__((destructor)) static void linger(void) { delay(5); }

static int late(int result) {
    delay(2);
    return result;
}

int fsync(int file) { return late((int)syscall(SYS_fsync, file)); }
int fdatasync(int file) { return late((int)syscall(SYS_fdatasync, file)); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    if (settings && strstr(path, "/data/files/")) {
        if (settings[3] && (flags & O_ACCMODE) != O_RDONLY) return errno = EROFS, -1;
        if (strstr(path, ".blocks") && (flags & O_ACCMODE) == O_RDONLY) delay(4);
    }
    return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
