/* Preloaded to put a process on the soak's wall clock: the real one plus the offset of the latest step.

   The kernel stamps files with the real clock, so a new file would look months old. A file's times therefore get the
   offset that applied at that moment: they age with the stepped clock, and never change.

   libfaketime does neither that nor a step at one instant for all hosts, and its pthread_cond_timedwait makes threads
   spin for Python's GIL. Waits need no translation here, because Python, libuv and gRPC use the monotonic clock. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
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
    /* No run lasts a day, so a later time was set by a program, from the stepped clock. */
    if (!steps || time->tv_sec > steps[0].real_seconds + DAY_SECONDS)
        return;
    int64_t offset_seconds = 0;
    for (int i = 0; steps[i].real_seconds && steps[i].real_seconds <= time->tv_sec; i++)
        offset_seconds = steps[i].offset_seconds;
    time->tv_sec += offset_seconds;
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
    static int (*real_clock_gettime)(clockid_t, struct timespec *);
    if (!real_clock_gettime)
        real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real_clock_gettime(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        shift(now);
    return result;
}

int gettimeofday(struct timeval *now, void *zone)
{
    struct timespec precise;
    clock_gettime(CLOCK_REALTIME, &precise);
    TIMESPEC_TO_TIMEVAL(now, &precise);
    return 0;
}

time_t time(time_t *result)
{
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result)
        *result = now.tv_sec;
    return now.tv_sec;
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
