// Counts the TCP connections of containers when their handshakes end. It sees sockets, not packets, so it does not matter
// what translates their addresses, and an open connection costs nothing.
#define PAIRS 8192
#include "counts.h"
#include "listeners.h"

// The context as far as it is used (linux/bpf.h). Volatile, because clang would otherwise compute the address of a field,
// and the verifier only takes constant offsets.
struct bpf_sock_ops {
    volatile __u32 op, old_state, new_state, other_args[2];
    volatile __u32 family, remote_ip4, local_ip4, remote_ip6[4], local_ip6[4], remote_port, local_port;
    volatile __u32 is_fullsock, snd_cwnd, srtt_us, callbacks, other_fields[13], segs_in, more_fields[10];
    struct socket_fields *volatile socket;
};

#define BPF_MAP_TYPE_LPM_TRIE 11
#define BPF_SOCK_OPS_TCP_CONNECT_CB 3
#define BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB 5
#define BPF_SOCK_OPS_STATE_CB 10
#define BPF_SOCK_OPS_TCP_LISTEN_CB 11
#define BPF_SOCK_OPS_STATE_CB_FLAG 4

#define AF_INET 2
#define TCP_SYN_SENT 2

static long (*bpf_sock_ops_cb_flags_set)(struct bpf_sock_ops *ctx, int flags) = (void *)59;

struct prefix {
    __u32 length, word[4];
};

// The subnets of this node's containers. All other peers count as one, so the Internet cannot fill `rn_counts`.
struct {
    __uint(type, BPF_MAP_TYPE_LPM_TRIE);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, 16384);
    __type(key, struct prefix);
    __type(value, __u8);
} rn_subnets SEC(".maps");

static __always_inline int is_loopback(const __u32 word[4])
{
    if (word[0] || word[1])
        return 0;
    return word[2] ? htonl(word[3]) >> 24 == 127 : word[3] == htonl(1);
}

static __always_inline void count_peer(struct bpf_sock_ops *ctx, enum outcome outcome)
{
    struct prefix peer = {128, {0, 0, htonl(0xffff), ctx->remote_ip4}};
    if (ctx->family != AF_INET)
        peer = (struct prefix){128, {ctx->remote_ip6[0], ctx->remote_ip6[1], ctx->remote_ip6[2], ctx->remote_ip6[3]}};
    // The remote port is in the network's order, in the upper half.
    struct server server = {{peer.word[0], peer.word[1], peer.word[2], peer.word[3]},
                            outcome == WAS_ACCEPTED ? ctx->local_port : htonl(ctx->remote_port)};
    if (is_loopback(peer.word))
        peer = (struct prefix){128, {0, 0, 0, htonl(1)}};
    else if (!bpf_map_lookup_elem(&rn_subnets, &peer))
        peer = (struct prefix){};
    count(ctx, peer.word, &server, outcome);
}

SEC("sockops") int rn_connections(struct bpf_sock_ops *ctx)
{
    switch (ctx->op) {
    case BPF_SOCK_OPS_TCP_CONNECT_CB:
        // Never cleared: the flag is shared with the programs of others.
        if (is_counted(ctx->socket))
            bpf_sock_ops_cb_flags_set(ctx, ctx->callbacks | BPF_SOCK_OPS_STATE_CB_FLAG);
        break;
    case BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB:
        count_peer(ctx, WAS_ACCEPTED);
        break;
    case BPF_SOCK_OPS_TCP_LISTEN_CB:
        report(ctx);
        break;
    case BPF_SOCK_OPS_STATE_CB:
        if (ctx->old_state != TCP_SYN_SENT)
            break;
        if (ctx->new_state != TCP_CLOSE)
            count_peer(ctx, WAS_OPENED);
        else if (ctx->segs_in) // the reset
            count_peer(ctx, WAS_REFUSED);
        else
            count_peer(ctx, HAS_FAILED);
    }
    return 1;
}

char terms[] SEC("license") = "Apache-2.0";
