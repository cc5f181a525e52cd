// Tells the daemon that the sockets on which a container is reached may have changed, so that it need not look again and again.
//
// A namespace is reported once, and then not before the daemon asks for it again. So a busy container costs no more than an idle one.
#pragma once
#include "kernel.h"

#define BPF_MAP_TYPE_RINGBUF 27
#define NAMESPACES 8192

#define SOCK_DGRAM 2
#define TCP_CLOSE 7
#define TCP_LISTEN 10

static long (*bpf_ringbuf_output)(void *ring, void *data, __u64 size, __u64 flags) = (void *)130;

// `struct bpf_sock` up to its state.
struct socket_state {
    volatile __u32 device, family, type, other_fields[15], state;
};

struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, NAMESPACES);
    __type(key, __u64);
    __type(value, __u8);
} rn_watched SEC(".maps");

// A report takes 16 bytes, so there is room for one of each namespace.
struct {
    __uint(type, BPF_MAP_TYPE_RINGBUF);
    __uint(max_entries, 16 * NAMESPACES);
} rn_reports SEC(".maps");

static __always_inline void report(void *ctx)
{
    __u64 netns = bpf_get_netns_cookie(ctx);
    // The look-up takes no lock, unlike the deletion.
    if (bpf_map_lookup_elem(&rn_watched, &netns) && !bpf_map_delete_elem(&rn_watched, &netns))
        bpf_ringbuf_output(&rn_reports, &netns, sizeof(netns), 0);
}

static __always_inline int bound(struct socket_state *socket)
{
    if (socket->type == SOCK_DGRAM)
        report(socket);
    return 1;
}

SEC("cgroup/post_bind4") int rn_post_bind4(struct socket_state *socket)
{
    return bound(socket);
}

SEC("cgroup/post_bind6") int rn_post_bind6(struct socket_state *socket)
{
    return bound(socket);
}

SEC("cgroup/sock_release") int rn_sock_release(struct socket_state *socket)
{
    if (socket->state == (socket->type == SOCK_DGRAM ? TCP_CLOSE : TCP_LISTEN))
        report(socket);
    return 1;
}
