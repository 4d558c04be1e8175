/* SPDX-License-Identifier: Apache-2.0 */
/* Runs a program to which the kernel refuses io_uring, by a seccomp filter as containers have it:
 * the switch kernel.io_uring_disabled came only with Linux 6.6.
 *
 *     usage: without-uring setup|enter PROGRAM [ARGUMENT...]
 *
 * setup: no ring can be made (EACCES). enter: one can be made, but not used (EPERM). */
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sysexits.h>
#include <unistd.h>

static int refuse(unsigned call, unsigned err)
{
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | err),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog prog = {sizeof code / sizeof code[0], code};
    int rv = prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    return rv != 0 ? rv : prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &prog);
}

int main(int argc, char **argv)
{
    if (argc < 3 || (strcmp(argv[1], "setup") != 0 && strcmp(argv[1], "enter") != 0)) {
        fputs("usage: without-uring setup|enter PROGRAM [ARGUMENT...]\n", stderr);
        return EX_USAGE;
    }
    int rv = strcmp(argv[1], "setup") == 0 ? refuse(SYS_io_uring_setup, EACCES)
                                           : refuse(SYS_io_uring_enter, EPERM);
    if (rv != 0) {
        perror("without-uring: seccomp");
        return EX_OSERR;
    }
    execvp(argv[2], argv + 2);
    perror(argv[2]);
    return EX_OSERR;
}
