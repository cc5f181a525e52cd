// The mesh's fast path on a task's node: TCP passes between the mesh device and the task's interface without conntrack,
// routing or a bridge, and without any state per connection.
//
// A reply has to return through the node at which the connection entered. The task's own socket remembers which: each node
// has an entry address, at all of which the task receives (a route of type local).
//
//     from node 2:  client > task's ingress address   becomes   client > 169.254.64.2
//     from the task:        169.254.64.2 > client     becomes   task's ingress address > client, sent to node 2
//
// Whatever `rn_to_task` does not take goes on to the mesh's nftables rules.
//
// The task's other TCP for the node, such as replies to clients that have connected here, is routed and translated as usual. It is
// only handed to the gateway bridge's own device without being switched there, so firewall rules that name the bridge still match.
#include "packet.h"

// src/mesh.rs has the same subnets, and the same types.
#define NODE_BITS 0x3fff // of an entry address, and of the MAC of that node's mesh device
#define ENTRY4 mapped(htonl(0xa9fe4000))                                // 169.254.64.0/18
#define ENTRY6 (struct address){{htonl(0xfd726e65), htonl(0x6e740000)}} // fd72:6e65:6e74::/114

// Connections that leave the swarm at this node come from 241.0.0.0/8 or fd72:6e65:6772::/48 (`plan/egress_address.rs`). Their
// destination is outside, even if a task here has the same address on `ingress`.
static __always_inline int is_leaving(const struct ip *ip)
{
    if (ip->v4)
        return htonl(ip->src.word[3]) >> 24 == 241;
    return ip->src.word[0] == htonl(0xfd726e65) && htonl(ip->src.word[1]) >> 16 == 0x6772;
}

// The source of replies. A task can send anything from an entry address. As no node has this MAC, the other node neither
// takes such a frame for a request here, nor lets it begin a flow in conntrack.
#define REPLY_MAC (struct mac){{htons(0x0272), htons(0x6e00)}}

// One family of a task.
struct task {
    struct address ingress, gateway; // its addresses on `ingress` and on the gateway bridge
    __u32 port;                      // the host's end of its interface on that bridge
    __u32 netns;                     // the id of its network namespace (`ip netns list-id`)
    __u32 mesh, bridge;              // the mesh device, the gateway bridge
    struct mac mesh_mac, bridge_mac;
    __u16 mesh_mtu;
    struct mac mac; // of its interface
    __u32 unused;
    __u64 switched_at; // when the bridge was last given one of its segments
};

struct port {
    __u32 index, v4;
};

#define TASKS 2048 // a bridge has 1,024 ports

struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, TASKS);
    __type(key, struct address);
    __type(value, struct task);
} rn_by_address SEC(".maps");

struct {
    __uint(type, BPF_MAP_TYPE_HASH);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, TASKS);
    __type(key, struct port);
    __type(value, struct task);
} rn_by_port SEC(".maps");

#define BPF_MAP_TYPE_LPM_TRIE 11

struct client {
    __u32 prefix_bits, port;
    struct address address;
};

// The subnets to which a task has routes of its own. Its replies to clients there would not come back here.
struct {
    __uint(type, BPF_MAP_TYPE_LPM_TRIE);
    __uint(map_flags, BPF_F_NO_PREALLOC);
    __uint(max_entries, 64 * TASKS);
    __type(key, struct client);
    __type(value, __u8);
} rn_shadowed SEC(".maps");

static __always_inline int is_shadowed(const struct task *task, struct address address)
{
    struct client client = {8 * (sizeof client.port + sizeof address), task->port, address};
    return bpf_map_lookup_elem(&rn_shadowed, &client) != 0;
}

enum reason { INVALID_REPLY, FAILED_REWRITE, REASONS };

#define BPF_MAP_TYPE_ARRAY 2

struct {
    __uint(type, BPF_MAP_TYPE_ARRAY);
    __uint(max_entries, REASONS);
    __type(key, __u32);
    __type(value, __u64);
} rn_dropped SEC(".maps");

static __always_inline int drop(enum reason reason)
{
    __u64 *packets = bpf_map_lookup_elem(&rn_dropped, &reason);
    if (packets)
        __sync_fetch_and_add(packets, 1);
    return TC_ACT_SHOT;
}

// `struct bpf_sock`, of which only the state is read.
struct socket {
    __u32 other_fields[18], state;
};

#define TCP_LISTEN 10

// A bridge forgets a MAC that it has not seen for five minutes, and then floods frames for it to the other tasks.
#define REMIND_BRIDGE_NS 1000000000

static __u64 (*bpf_ktime_get_ns)(void) = (void *)5;
static long (*bpf_redirect)(__u32 ifindex, __u64 flags) = (void *)23;
static long (*bpf_sk_release)(struct socket *socket) = (void *)86;
static struct socket *(*bpf_skc_lookup_tcp)(void *skb, void *tuple, __u32 size, __u64 netns, __u64 flags) = (void *)99;
static long (*bpf_redirect_peer)(__u32 ifindex, __u64 flags) = (void *)155;

enum receiver { NOBODY, LISTENER, CONNECTION };

// The kind of socket in a task that would receive a segment.
static __always_inline enum receiver receiver(struct __sk_buff *skb, const struct task *task, int v4, struct address src,
                                              struct address dst, struct ports ports)
{
    struct socket *socket;
    if (v4) {
        struct {
            __u32 src, dst;
            struct ports ports;
        } tuple = {src.word[3], dst.word[3], ports};
        socket = bpf_skc_lookup_tcp(skb, &tuple, sizeof tuple, task->netns, 0);
    } else {
        struct {
            struct address src, dst;
            struct ports ports;
        } tuple = {src, dst, ports};
        socket = bpf_skc_lookup_tcp(skb, &tuple, sizeof tuple, task->netns, 0);
    }
    if (!socket)
        return NOBODY;
    enum receiver kind = socket->state == TCP_LISTEN ? LISTENER : CONNECTION;
    bpf_sk_release(socket);
    return kind;
}

static __always_inline struct address entry_address(int v4, __u32 node)
{
    struct address entry = v4 ? ENTRY4 : ENTRY6;
    entry.word[3] |= htonl(node);
    return entry;
}

// A node's MAC is derived from its ingress address, so it differs from this node's in the last bits.
static __always_inline struct mac node_mac(const struct task *task, __u32 node)
{
    struct mac mac = task->mesh_mac;
    mac.word[2] = (mac.word[2] & ~htons(NODE_BITS)) | htons(node);
    return mac;
}

static __always_inline int same_mac(struct mac a, struct mac b)
{
    return a.word[0] == b.word[0] && a.word[1] == b.word[1] && a.word[2] == b.word[2];
}

static __always_inline int same_address(struct address a, struct address b)
{
    return a.word[3] == b.word[3] && a.word[2] == b.word[2] && a.word[1] == b.word[1] && a.word[0] == b.word[0];
}

static __always_inline int deliver(struct __sk_buff *skb, const struct task *task)
{
    if (bpf_skb_store_bytes(skb, offsetof(struct ethernet, dst), &task->mac, sizeof task->mac, 0))
        return drop(FAILED_REWRITE);
    // Straight to the task's end of the pair, without another turn in the CPU's queue.
    return bpf_redirect_peer(task->port, 0);
}

static __always_inline int segment_to_task(struct __sk_buff *skb, const struct task *task, const struct ip *ip,
                                           struct address entry)
{
    // All fragments have to go the same way, and only the first has ports.
    if (ip->is_fragment && is_shadowed(task, ip->src))
        return TC_ACT_UNSPEC;
    if (!ip->is_fragment) {
        struct tcp tcp;
        if (bpf_skb_load_bytes(skb, ip->payload, &tcp, sizeof tcp))
            return TC_ACT_UNSPEC;
        enum receiver found = receiver(skb, task, ip->v4, ip->src, entry, tcp.ports);
        // The server may listen on its interfaces' addresses only, as BIND does.
        if (found == NOBODY)
            return TC_ACT_UNSPEC;
        // Conntrack gives such a client another address.
        if (found == LISTENER && is_shadowed(task, ip->src))
            return TC_ACT_UNSPEC;
        // A connection that conntrack has led there stays with conntrack. Others may be answers to SYN cookies.
        if (found == LISTENER && !(tcp.flags & SYN) &&
            receiver(skb, task, ip->v4, ip->src, task->gateway, tcp.ports) == CONNECTION)
            return TC_ACT_UNSPEC;
        // The other node clamps what it forwards, but not its own connections.
        if (clamp_mss(skb, ip, &tcp, task->mesh_mtu))
            return drop(FAILED_REWRITE);
    }
    return set_tcp_address(skb, ip, DST, entry) ? drop(FAILED_REWRITE) : deliver(skb, task);
}

// Path MTU discovery depends on these. The task finds its socket by the quoted reply, so that is translated too.
static __always_inline int error_to_task(struct __sk_buff *skb, const struct task *task, const struct ip *ip,
                                         struct address entry)
{
    struct ip reply;
    struct ports ports;
    if (!read_ip(skb, ip->v4, ip->payload + sizeof(struct icmp), &reply) || reply.protocol != TCP ||
        bpf_skb_load_bytes(skb, reply.payload, &ports, sizeof ports) ||
        receiver(skb, task, ip->v4, reply.dst, entry, (struct ports){ports.dst, ports.src}) != CONNECTION)
        return TC_ACT_UNSPEC;
    // ICMP for IPv4 has no pseudo header, and the sum of a correct IPv4 header never changes.
    __u32 checksum = ip->v4 ? 0 : ip->payload + offsetof(struct icmp, checksum);
    if (set_address(skb, &reply, SRC, entry, checksum, 0) || set_address(skb, ip, DST, entry, checksum, BPF_F_PSEUDO_HDR))
        return drop(FAILED_REWRITE);
    return deliver(skb, task);
}

static __always_inline int to_task(struct __sk_buff *skb, int v4)
{
    struct ethernet frame;
    struct ip ip;
    if (!read_ip(skb, v4, sizeof frame, &ip))
        return TC_ACT_UNSPEC;
    struct address dst = ip.dst;
    const struct task *task = bpf_map_lookup_elem(&rn_by_address, &dst);
    if (!task || is_leaving(&ip) || bpf_skb_load_bytes(skb, 0, &frame, sizeof frame))
        return TC_ACT_UNSPEC;
    __u32 node = htons(frame.src.word[2]) & NODE_BITS;
    // A reply, or from a node in another part of a huge ingress network, which has no entry address here.
    if (!same_mac(frame.src, node_mac(task, node)))
        return TC_ACT_UNSPEC;
    if (ip.protocol == TCP)
        return segment_to_task(skb, task, &ip, entry_address(v4, node));
    return is_icmp_error(skb, &ip) ? error_to_task(skb, task, &ip, entry_address(v4, node)) : TC_ACT_UNSPEC;
}

static __always_inline int to_bridge(struct __sk_buff *skb, struct task *task, const struct ip *ip)
{
    struct mac dst;
    if (!task || ip->protocol != TCP || bpf_skb_load_bytes(skb, 0, &dst, sizeof dst) || !same_mac(dst, task->bridge_mac))
        return TC_ACT_UNSPEC;
    // The bridge's rules keep a restricted task from using other addresses.
    if (!same_address(ip->src, task->gateway))
        return TC_ACT_UNSPEC;
    __u64 now = bpf_ktime_get_ns();
    if (now - task->switched_at > REMIND_BRIDGE_NS) {
        task->switched_at = now;
        return TC_ACT_UNSPEC;
    }
    return bpf_redirect(task->bridge, BPF_F_INGRESS);
}

static __always_inline int from_task(struct __sk_buff *skb, int v4)
{
    struct ip ip;
    struct tcp tcp;
    if (!read_ip(skb, v4, sizeof(struct ethernet), &ip))
        return TC_ACT_UNSPEC;
    struct port port = {skb->ifindex, v4};
    struct task *task = bpf_map_lookup_elem(&rn_by_port, &port);
    __u32 node = htonl(ip.src.word[3]) & NODE_BITS;
    if (!same_address(ip.src, entry_address(v4, node)))
        return to_bridge(skb, task, &ip);
    if (!task || ip.protocol != TCP || ip.is_fragment || bpf_skb_load_bytes(skb, ip.payload, &tcp, sizeof tcp))
        return drop(INVALID_REPLY);
    struct mac macs[] = {node_mac(task, node), REPLY_MAC};
    if (clamp_mss(skb, &ip, &tcp, task->mesh_mtu) || set_tcp_address(skb, &ip, SRC, task->ingress) ||
        bpf_skb_store_bytes(skb, 0, macs, sizeof macs, 0))
        return drop(FAILED_REWRITE);
    return bpf_redirect(task->mesh, 0);
}

// On the ingress hook of the mesh device.
SEC("classifier") int rn_to_task(struct __sk_buff *skb)
{
    if (skb->protocol == htons(ETH_P_IP))
        return to_task(skb, 1);
    return skb->protocol == htons(ETH_P_IPV6) ? to_task(skb, 0) : TC_ACT_UNSPEC;
}

// On the ingress hook of each task's port.
SEC("classifier") int rn_from_task(struct __sk_buff *skb)
{
    if (skb->protocol == htons(ETH_P_IP))
        return from_task(skb, 1);
    return skb->protocol == htons(ETH_P_IPV6) ? from_task(skb, 0) : TC_ACT_UNSPEC;
}

char terms[] SEC("license") = "Apache-2.0";
