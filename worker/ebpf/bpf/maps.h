// The maps: written by the daemon, read by the programs. src/layout.rs has the same types, and a test compares their sizes.
//
// If this file changes, the next daemon creates new maps, beside those that its predecessor's programs still use.
#pragma once
#include "kernel.h"

#define NETWORKS 32     // per container
#define SENT 16         // remembered destinations per unconnected socket
#define BACKENDS 262144 // of all virtual IPs
#define PORTS 16384     // published ports of the machine that lead to its containers

// IPv4 as ::ffff:a.b.c.d, so that one map serves both families, and IPv6 sockets that talk IPv4.
struct address {
    __u32 word[4];
};

// A container: its networks, and the ports on which its resolver listens (0 = none).
struct sandbox {
    __u64 network[NETWORKS];
    __u32 networks;
    __u16 udp, tcp;
};

struct vip {
    __u64 network;
    struct address address;
};

// Number of backends of a virtual IP.
struct service {
    __u32 backends;
};

struct slot {
    struct vip vip;
    __u32 number;
    __u32 unused; // padding: always 0, since keys are compared byte by byte
};

// A published port of the machine, by address; 0.0.0.0 and :: mean all addresses of the family.
struct published {
    struct address address;
    __u32 port;
};

// Its destination, for containers on the same network. Each address of the machine is also a key, with port 0. Its target is
// 0.0.0.0 or ::, the key for ports that are published at all addresses.
struct target {
    __u64 network;
    struct address address;
    __u32 port;
    __u32 unused;
};

// The actual destination of a socket's packets to a virtual IP or published port; `port` 0 = unused.
struct flow {
    struct slot slot;
    struct address backend;
    __u32 port;
    __u32 named; // the port that the program has specified
};

// Translated destinations of a socket: `peer` by connect, `sent` by sendto. Deleted with the socket.
struct flows {
    struct flow peer, sent[SENT];
    __u32 next; // the entry to overwrite next
    __u32 at;   // the entry used last
};

// Keyed by the cookie of the container's network namespace, which is unique until the next reboot.
struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, 16384);
    __type(key, __u64);
    __type(value, struct sandbox);
} rn_sandboxes SEC(".maps");

struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, 65536);
    __type(key, struct vip);
    __type(value, struct service);
} rn_services SEC(".maps");

struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, BACKENDS);
    __type(key, struct slot);
    __type(value, struct address);
} rn_backends SEC(".maps");

// Has room for the ports of two daemons, because a new one does not know at first which of the old ones are gone.
struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, 2 * PORTS);
    __type(key, struct published);
    __type(value, struct target);
} rn_ports SEC(".maps");

struct {
    __uint(type, BPF_MAP_TYPE_SK_STORAGE);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __type(key, int);
    __type(value, struct flows);
} rn_sockets SEC(".maps");

// Open UDP sockets that are connected to a virtual IP, by socket cookie (as in `sock_diag`). No hook sees what they send, so
// the daemon closes them when their backend disappears. When the map is full, the oldest entries are dropped.
struct peer {
    __u64 netns;
    struct address backend;
};

struct {
    __uint(type, BPF_MAP_TYPE_LRU_HASH);
    __uint(max_entries, 65536);
    __type(key, __u64);
    __type(value, struct peer);
} rn_peers SEC(".maps");
