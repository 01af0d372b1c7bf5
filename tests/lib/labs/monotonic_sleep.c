/* Preloaded before libfaketime, to hide its clock_nanosleep. In version 0.9.10 that function shifts the deadline of a
   sleep on the monotonic clock although this clock is not faked, and Python's time.sleep() fails with EINVAL. */

#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *request, struct timespec *remaining)
{
    return syscall(SYS_clock_nanosleep, clock, flags, request, remaining) == 0 ? 0 : errno;
}
