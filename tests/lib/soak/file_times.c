/* Preloaded beside libfaketime. The kernel stamps files with the real clock, so a new file would look months old.
   This adds to a file's times the offset that the faked clock had at that moment. They then age with the faked clock,
   and never change. Python's stat calls are the ones below. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define TABLE_BYTES 65536
#define DAY_SECONDS 86400

/* Written by clock.py, in order of time. The first unused step is all zero. */
static const volatile struct step { int64_t real_seconds, offset_seconds; } *steps;

__attribute__((constructor)) static void map_steps(void)
{
    const char *path = getenv("SOAK_CLOCK_STEPS");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0)
        return;
    void *table = mmap(NULL, TABLE_BYTES, PROT_READ, MAP_SHARED, file, 0);
    steps = table == MAP_FAILED ? NULL : table;
    close(file);
}

static void shift(struct timespec *time)
{
    /* No run lasts a day, so a later time was set by a program, from the faked clock. */
    if (!steps || time->tv_sec > steps[0].real_seconds + DAY_SECONDS)
        return;
    int64_t offset_seconds = 0;
    for (int i = 0; steps[i].real_seconds && steps[i].real_seconds <= time->tv_sec; i++)
        offset_seconds = steps[i].offset_seconds;
    time->tv_sec += offset_seconds;
}

static int shifted(long result, struct stat64 *status)
{
    if (result == 0) {
        shift(&status->st_atim);
        shift(&status->st_mtim);
        shift(&status->st_ctim);
    }
    return result;
}

int fstatat64(int directory, const char *path, struct stat64 *status, int flags)
{
    return shifted(syscall(SYS_newfstatat, directory, path, status, flags), status);
}

int fstat64(int file, struct stat64 *status) { return shifted(syscall(SYS_fstat, file, status), status); }
int stat64(const char *path, struct stat64 *status) { return fstatat64(AT_FDCWD, path, status, 0); }
int lstat64(const char *path, struct stat64 *status) { return fstatat64(AT_FDCWD, path, status, AT_SYMLINK_NOFOLLOW); }
