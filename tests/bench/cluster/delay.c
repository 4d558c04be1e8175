/* SPDX-License-Identifier: Apache-2.0 */
/* Delays disks and links below the kernel's file systems and TCP, so that every program feels the
 * same, whatever its language and its system calls. devices.py sets the devices up.
 *
 *     node -> ext4 -> loop device -> FUSE file -> this process, which keeps the blocks in memory
 *     node -> TCP, UDP -> TUN device -> this process -> the same device, with addresses swapped
 *
 * Invariant: each request and each packet waits for its own delay only. Any number wait at once, as
 * on a disk that is attached by a network. The delay of each queue is constant, so it is a FIFO. */
#include <err.h>
#include <errno.h>
#include <linux/fuse.h>
#include <linux/virtio_net.h>
#include <netinet/ip.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define DISKS     3
#define MAX_WRITE (1u << 20)

enum { CONTROL, LINK, FIRST_DISK, N_FDS = FIRST_DISK + DISKS };

static const char usage[] =
    "usage: rguard-bench-delay DISK_BYTES TUN_FD FUSE_FD FUSE_FD FUSE_FD\n"
    "`make bench-cluster` starts it. Standard input carries pairs of 64-bit numbers: the delay of "
    "a\n"
    "disk request and of a packet, in ns. It ends when its input does.";

/* A message is a packet or a FUSE reply that is written to @fd at the time @due. */
struct message
{
    struct message *next;
    uint64_t due;
    int fd;
    size_t len;
    char bytes[];
};

static struct queue
{
    uint64_t delay_ns;
    struct message *first, *last;
} disk_queue, link_queue, prompt_queue;

static size_t disk_bytes;
static alignas(8) char input[MAX_WRITE + 4096];

static uint64_t now_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

/* Queues a message of @len bytes, and returns them for the caller to fill in. */
static char *enqueue(struct queue *q, int fd, size_t len)
{
    struct message *m = malloc(sizeof *m + len);
    if (m == NULL) {
        errx(1, "out of memory");
    }
    *m = (struct message){.due = now_ns() + q->delay_ns, .fd = fd, .len = len};
    *(q->first == NULL ? &q->first : &q->last->next) = m;
    q->last = m;
    return m->bytes;
}

/* Writes the messages that are due. Returns the time of the next, or @limit if that is earlier. */
static uint64_t deliver(struct queue *q, uint64_t limit)
{
    for (struct message *m; (m = q->first) != NULL && m->due <= now_ns(); free(m)) {
        /* FUSE says ENOENT if the request has been withdrawn. */
        if (write(m->fd, m->bytes, m->len) < 0 && errno != ENOENT) {
            err(1, "cannot deliver");
        }
        q->first = m->next;
    }
    return q->first != NULL && q->first->due < limit ? q->first->due : limit;
}

/* Sends an IPv4 packet back with its addresses swapped, which leaves all checksums valid. */
static void take_packet(int fd, size_t len)
{
    struct iphdr ip;
    char *const at = input + sizeof(struct virtio_net_hdr);
    memcpy(&ip, at, sizeof ip);
    if (len >= sizeof(struct virtio_net_hdr) + sizeof ip && ip.version == 4) {
        const uint32_t source = ip.saddr;
        ip.saddr = ip.daddr;
        ip.daddr = source;
        memcpy(at, &ip, sizeof ip);
        memcpy(enqueue(&link_queue, fd, len), input, len);
    }
}

/* Answers the FUSE request in @input. */
static void reply(struct queue *q, int fd, int error, const void *body, size_t len)
{
    const struct fuse_out_header head = {.len = (uint32_t)(sizeof head + len),
                                         .error = -error,
                                         .unique = ((struct fuse_in_header *)input)->unique};
    char *to = enqueue(q, fd, head.len);
    memcpy(to, &head, sizeof head);
    memcpy(to + sizeof head, body, len);
}

/* Serves a file system whose root is its only file. A write is durable once it is answered, so only
 * reads and writes are delayed, and there is no cache to flush. */
static void take_request(int fd, char *blocks)
{
    static const struct fuse_init_out init = {
        .major = FUSE_KERNEL_VERSION,
        .minor = 28,
        .flags = FUSE_ASYNC_READ | FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
        .max_background = 1024,
        .congestion_threshold = 1024,
        .max_write = MAX_WRITE,
        .max_pages = 256};
    static const struct fuse_open_out opened = {.open_flags = FOPEN_DIRECT_IO};
    const struct fuse_attr_out attributes = {
        .attr_valid = 86400,
        .attr = {.ino = FUSE_ROOT_ID, .size = disk_bytes, .mode = S_IFREG | 0600, .nlink = 1}};
    const struct fuse_in_header *head = (struct fuse_in_header *)input;
    /* A struct fuse_read_in has its offset and size in the same places. */
    const struct fuse_write_in *io = (const struct fuse_write_in *)(head + 1);
    if (head->opcode == FUSE_READ || head->opcode == FUSE_WRITE) {
        const size_t at = io->offset < disk_bytes ? io->offset : disk_bytes;
        const size_t len = io->size < disk_bytes - at ? io->size : disk_bytes - at;
        const struct fuse_write_out written = {.size = (uint32_t)len};
        if (head->opcode == FUSE_READ) {
            reply(&disk_queue, fd, 0, blocks + at, len);
        } else {
            reply(&disk_queue, fd, 0, &written, sizeof written);
            memcpy(blocks + at, io + 1, len);
        }
    } else if (head->opcode == FUSE_INIT) {
        reply(&prompt_queue, fd, 0, &init, sizeof init);
    } else if (head->opcode == FUSE_OPEN) {
        reply(&prompt_queue, fd, 0, &opened, sizeof opened);
    } else if (head->opcode == FUSE_GETATTR || head->opcode == FUSE_SETATTR) {
        reply(&prompt_queue, fd, 0, &attributes, sizeof attributes);
    } else if (head->opcode != FUSE_FORGET && head->opcode != FUSE_INTERRUPT) {
        reply(&prompt_queue, fd, ENOSYS, "", 0);
    }
}

static void take_input(struct pollfd *p, int i, char *memory)
{
    const ssize_t n = read(p->fd, input, i == CONTROL ? 2 * sizeof(uint64_t) : sizeof input);
    if (i == CONTROL) {
        if (n != 2 * sizeof(uint64_t)) {
            exit(0);
        }
        memcpy(&disk_queue.delay_ns, input, sizeof(uint64_t));
        memcpy(&link_queue.delay_ns, input + sizeof(uint64_t), sizeof(uint64_t));
    } else if (n > 0 && i == LINK) {
        take_packet(p->fd, (size_t)n);
    } else if (n > 0) {
        take_request(p->fd, memory + (size_t)(i - FIRST_DISK) * disk_bytes);
    } else if (n == 0 || (errno != EAGAIN && errno != ENOENT)) {
        p->fd = -1; /* The device is gone, and ppoll() skips it from now on. */
    }
}

int main(int argc, char **argv)
{
    if (argc != N_FDS + 1 || (disk_bytes = strtoul(argv[1], NULL, 10)) == 0) {
        fprintf(stderr, "%s\n", usage);
        return 64;
    }
    struct pollfd fds[N_FDS];
    for (int i = 0; i < N_FDS; i++) {
        fds[i] = (struct pollfd){.fd = i == CONTROL ? 0 : atoi(argv[i + 1]), .events = POLLIN};
    }
    /* The memory is touched now, so that no page fault prolongs a write. */
    char *memory =
        mmap(NULL, DISKS * disk_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) {
        err(1, "no memory for the disks");
    }
    (void)madvise(memory, DISKS * disk_bytes, MADV_HUGEPAGE);
    (void)madvise(memory, DISKS * disk_bytes, MADV_POPULATE_WRITE);
    /* A real device does not wait for a processor, so this process should not either. */
    (void)prctl(PR_SET_TIMERSLACK, 1);
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1}) != 0) {
        warn("the delays may grow under load, because real-time priority was refused");
    }
    for (;;) {
        uint64_t next = deliver(&prompt_queue, now_ns() + 999000000u);
        next = deliver(&link_queue, deliver(&disk_queue, next));
        const uint64_t now = now_ns();
        const struct timespec wait = {.tv_nsec = next > now ? (long)(next - now) : 0};
        if (ppoll(fds, N_FDS, &wait, NULL) < 0 && errno != EINTR) {
            err(1, "ppoll");
        }
        for (int i = 0; i < N_FDS; i++) {
            if (fds[i].revents != 0) {
                take_input(&fds[i], i, memory);
            }
        }
    }
}
