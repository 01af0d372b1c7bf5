/* Preloaded into user-mode Linux: let its kernel restore floating point registers on processors with large ones, and
 * bear to be paused.
 *
 * The kernel of Debian 12's user-mode-linux keeps 2,696 bytes of them a process. The host takes back only as much as it has,
 * 11,008 bytes with AMX, and answers EFAULT to less: user-mode Linux then kills init. What it does not keep is filled
 * in here from the process itself; nothing it runs uses that part.
 *
 * Who pauses it with all its processes, and continues them, sends SIGSTOP and SIGCONT to what it runs, too. Its kernel
 * panics when a process that it has let go stops for one of these. That one is let go again here.
 */

#include <elf.h>
#include <signal.h>
#include <stdarg.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    PEEKTEXT = 1, PEEKUSER = 3, CONT = 7, SINGLESTEP = 9, SYSCALL = 24, SYSEMU = 31, SYSEMU_SINGLESTEP = 32,
    GETREGSET = 0x4204, SETREGSET = 0x4205
};

static int let_go_by;
static pid_t let_go;

static long set_registers(long pid, long kind, const struct iovec *given)
{
    static char whole[65536];
    struct iovec all = { whole, sizeof whole };
    long result = syscall(SYS_ptrace, GETREGSET, pid, kind, &all);
    if (result < 0)
        return result;
    memcpy(whole, given->iov_base, given->iov_len < all.iov_len ? given->iov_len : all.iov_len);
    return syscall(SYS_ptrace, SETREGSET, pid, kind, &all);
}

long ptrace(int request, ...)
{
    va_list arguments;
    va_start(arguments, request);
    long pid = va_arg(arguments, long), address = va_arg(arguments, long), data = va_arg(arguments, long);
    va_end(arguments);
    if (request == CONT || request == SINGLESTEP || request == SYSCALL || request == SYSEMU
        || request == SYSEMU_SINGLESTEP) {
        let_go_by = request;
        let_go = pid;
    }
    if (request == SETREGSET && address == NT_X86_XSTATE)
        return set_registers(pid, address, (const struct iovec *)data);
    if (request >= PEEKTEXT && request <= PEEKUSER) { /* the C library returns the word, the kernel stores it */
        long word = 0, result = syscall(SYS_ptrace, request, pid, address, &word);
        return result < 0 ? result : word;
    }
    return syscall(SYS_ptrace, request, pid, address, data);
}

static int is_paused(int status)
{
    return WIFSTOPPED(status) && (WSTOPSIG(status) == SIGSTOP || WSTOPSIG(status) == SIGCONT);
}

pid_t waitpid(pid_t pid, int *status, int options)
{
    int wait_status = 0;
    pid_t found = syscall(SYS_wait4, pid, &wait_status, options, 0);
    while (found > 0 && found == let_go && is_paused(wait_status)) {
        syscall(SYS_ptrace, let_go_by, found, 0, 0);
        found = syscall(SYS_wait4, pid, &wait_status, options, 0);
    }
    if (status)
        *status = wait_status;
    return found;
}
