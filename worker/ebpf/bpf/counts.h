// Connections by container and peer. The daemon empties the map every few seconds; src/counts.rs has the same types.
//
// Nothing here is pinned, so this file may change without the maps of maps.h. The including file defines PAIRS.
#pragma once
#include "kernel.h"

#define BPF_MAP_TYPE_ARRAY 2
#define BPF_NOEXIST 1

struct pair {
    __u64 netns;
    __u32 peer[4]; // IPv4 as ::ffff:a.b.c.d; :: = on none of this node's networks, ::1 = loopback
};

enum outcome { WAS_OPENED, WAS_REFUSED, HAS_FAILED, WAS_ACCEPTED, OUTCOMES };

struct server {
    __u32 word[4], port;
};

#define PEER_PORTS 8

struct counts {
    __u32 of[OUTCOMES];
    // Samples, which are not part of the key, so that a scan of ports or of the Internet cannot fill the map.
    __u32 own_port; // of the last connection that the container has accepted
    struct server last_failed;
    __u32 peer_ports[PEER_PORTS]; // the first ones to which it has connected
};

// Allocated in advance: otherwise a burst of new pairs can find the kernel's cache of elements empty.
struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(max_entries, PAIRS);
    __type(key, struct pair);
    __type(value, struct counts);
} rn_counts SEC(".maps");

// The sum of the pairs that have found no room.
struct {
    __uint(type, BPF_MAP_TYPE_ARRAY);
    __uint(max_entries, 1);
    __type(key, __u32);
    __type(value, struct counts);
} rn_overflow SEC(".maps");

// The beginning of `struct bpf_sock`.
struct socket_fields {
    __u32 device, family, type, protocol, mark, priority;
};

// The sockets of `trace` have this priority, since they are not the program's. src/connections.rs has the same number.
#define UNCOUNTED_PRIORITY 0x726e

static __always_inline int is_counted(const struct socket_fields *socket)
{
    return !socket || socket->priority != UNCOUNTED_PRIORITY;
}

static __always_inline void add(struct counts *counts, const struct server *server, enum outcome outcome)
{
    __sync_fetch_and_add(&counts->of[outcome], 1);
    if (outcome == WAS_REFUSED || outcome == HAS_FAILED)
        counts->last_failed = *server;
    if (outcome == WAS_ACCEPTED) {
        counts->own_port = server->port;
        return;
    }
#pragma unroll
    for (int i = 0; i < PEER_PORTS; i++) {
        if (!counts->peer_ports[i])
            counts->peer_ports[i] = server->port;
        if (counts->peer_ports[i] == server->port)
            return;
    }
}

static __always_inline void count(void *ctx, const __u32 peer[4], const struct server *server, enum outcome outcome)
{
    struct pair pair = {bpf_get_netns_cookie(ctx), {peer[0], peer[1], peer[2], peer[3]}};
    struct counts *counts = bpf_map_lookup_elem(&rn_counts, &pair);
    if (!counts) {
        struct counts first = {};
        add(&first, server, outcome);
        if (!bpf_map_update_elem(&rn_counts, &pair, &first, BPF_NOEXIST))
            return;
        // Another CPU was faster, or the map is full.
        __u32 only = 0;
        counts = bpf_map_lookup_elem(&rn_counts, &pair) ?: bpf_map_lookup_elem(&rn_overflow, &only);
    }
    if (counts)
        add(counts, server, outcome);
}
