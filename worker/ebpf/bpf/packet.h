// Reads and rewrites Ethernet frames in programs for traffic control (tc), IPv4 and IPv6 alike.
#pragma once
#include "kernel.h"

// The first fields of the context (linux/bpf.h).
struct __sk_buff {
    __u32 len, pkt_type, mark, queue_mapping, protocol, vlan_present, vlan_tci, vlan_proto, priority, ingress_ifindex, ifindex;
};

#define TC_ACT_UNSPEC (-1) // on to other filters, then to the IP stack
#define TC_ACT_SHOT 2

#define BPF_F_INGRESS 1
#define BPF_F_RECOMPUTE_CSUM 1
#define BPF_F_PSEUDO_HDR 16

static long (*bpf_skb_store_bytes)(void *skb, __u32 at, const void *from, __u32 len, __u64 flags) = (void *)9;
static long (*bpf_l3_csum_replace)(void *skb, __u32 at, __u64 from, __u64 to, __u64 size) = (void *)10;
static long (*bpf_l4_csum_replace)(void *skb, __u32 at, __u64 from, __u64 to, __u64 flags) = (void *)11;
static long (*bpf_skb_load_bytes)(const void *skb, __u32 at, void *to, __u32 len) = (void *)26;
static long (*bpf_csum_diff)(const void *from, __u32 from_size, const void *to, __u32 to_size, __u32 seed) = (void *)28;

#define offsetof __builtin_offsetof

#define ETH_P_IP 0x0800
#define ETH_P_IPV6 0x86dd

#define ICMP 1
#define TCP 6
#define FRAGMENT 44
#define ICMP6 58

#define SYN 0x02

// IPv4 as ::ffff:a.b.c.d.
struct address {
    __u32 word[4];
};

struct mac {
    __u16 word[3];
};

struct ethernet {
    struct mac dst, src;
    __u16 type;
};

// RFC 791.
struct ipv4 {
    __u8 version_length, tos;
    __u16 length, id, fragment;
    __u8 ttl, protocol;
    __u16 checksum;
    __u32 src, dst;
};

// RFC 8200.
struct ipv6 {
    __u32 version_flow;
    __u16 length;
    __u8 protocol, hops;
    struct address src, dst;
};

struct ipv6_fragment {
    __u8 protocol, reserved;
    __u16 offset;
    __u32 id;
};

// RFC 792 and 4443. In an error, the packet that caused it follows.
struct icmp {
    __u8 type, code;
    __u16 checksum;
    __u32 rest;
};

struct ports {
    __u16 src, dst;
};

// RFC 9293.
struct tcp {
    struct ports ports;
    __u32 seq, ack;
    __u8 length, flags;
    __u16 window, checksum, urgent;
};

// An IP header of either family.
struct ip {
    struct address src, dst;
    __u32 at, payload; // offsets in the frame
    __u8 v4, protocol;
    __u8 is_fragment;
    __u8 is_first; // the payload begins with the protocol's header
};

static __always_inline struct address mapped(__u32 v4)
{
    return (struct address){{0, 0, htonl(0xffff), v4}};
}

// Reads the IP header at an offset. Returns whether there is one.
static __always_inline int read_ip(struct __sk_buff *skb, int v4, __u32 at, struct ip *ip)
{
    *ip = (struct ip){.at = at, .v4 = v4, .is_first = 1};
    if (v4) {
        struct ipv4 header;
        if (bpf_skb_load_bytes(skb, at, &header, sizeof header))
            return 0;
        ip->src = mapped(header.src);
        ip->dst = mapped(header.dst);
        ip->payload = at + (header.version_length & 0xf) * 4;
        ip->protocol = header.protocol;
        ip->is_fragment = (header.fragment & htons(0x3fff)) != 0;
        ip->is_first = (header.fragment & htons(0x1fff)) == 0;
        return 1;
    }
    struct ipv6 header;
    struct ipv6_fragment fragment;
    if (bpf_skb_load_bytes(skb, at, &header, sizeof header))
        return 0;
    ip->src = header.src;
    ip->dst = header.dst;
    ip->payload = at + sizeof header;
    ip->protocol = header.protocol;
    if (ip->protocol == FRAGMENT && !bpf_skb_load_bytes(skb, ip->payload, &fragment, sizeof fragment)) {
        ip->payload += sizeof fragment;
        ip->protocol = fragment.protocol;
        ip->is_fragment = 1;
        ip->is_first = (fragment.offset & htons(0xfff8)) == 0;
    }
    return 1;
}

// Whether a packet is an ICMP error: destination unreachable, packet too big, time exceeded, parameter problem.
static __always_inline int is_icmp_error(struct __sk_buff *skb, const struct ip *ip)
{
    __u8 type;
    if (ip->protocol != (ip->v4 ? ICMP : ICMP6) || ip->is_fragment || bpf_skb_load_bytes(skb, ip->payload, &type, 1))
        return 0;
    return ip->v4 ? type == 3 || type == 11 || type == 12 : type < 128;
}

enum end { SRC, DST };

// Replaces an address. `checksum`: the offset of a TCP or ICMPv6 checksum that covers it, or 0. `covered`: BPF_F_PSEUDO_HDR if
// it does so by the pseudo header. Returns 0 on success.
static __always_inline long set_address(struct __sk_buff *skb, const struct ip *ip, enum end end, struct address to,
                                        __u32 checksum, __u64 covered)
{
    struct address from = end == SRC ? ip->src : ip->dst;
    if (ip->v4) {
        __u32 old = from.word[3], new = to.word[3];
        return bpf_skb_store_bytes(skb, ip->at + offsetof(struct ipv4, src) + end * sizeof new, &new, sizeof new, 0) ||
               bpf_l3_csum_replace(skb, ip->at + offsetof(struct ipv4, checksum), old, new, sizeof new) ||
               (checksum && bpf_l4_csum_replace(skb, checksum, old, new, covered | sizeof new));
    }
    // The device's sum of the whole packet (CHECKSUM_COMPLETE) has to stay right. A change of `checksum` is counted in it
    // only for a pseudo header; otherwise the two changes cancel out.
    __u64 counted = !checksum || covered ? BPF_F_RECOMPUTE_CSUM : 0;
    __u32 difference = bpf_csum_diff(&from, sizeof from, &to, sizeof to, 0);
    return bpf_skb_store_bytes(skb, ip->at + offsetof(struct ipv6, src) + end * sizeof to, &to, sizeof to, counted) ||
           (checksum && bpf_l4_csum_replace(skb, checksum, 0, difference, covered));
}

// Replaces an address of a TCP segment, or of a fragment of one. Returns 0 on success.
static __always_inline long set_tcp_address(struct __sk_buff *skb, const struct ip *ip, enum end end, struct address to)
{
    return set_address(skb, ip, end, to, ip->is_first ? ip->payload + offsetof(struct tcp, checksum) : 0, BPF_F_PSEUDO_HDR);
}

// Lowers the maximum segment size in a SYN to what fits into an MTU, if it is the first option, as in all that Linux sends.
// Returns 0 on success.
static __always_inline long clamp_mss(struct __sk_buff *skb, const struct ip *ip, const struct tcp *tcp, __u16 mtu)
{
    struct {
        __u8 kind, length;
        __u16 size;
    } option;
    __u32 at = ip->payload + sizeof *tcp;
    if (!(tcp->flags & SYN) || (tcp->length >> 4) * 4 <= sizeof *tcp || bpf_skb_load_bytes(skb, at, &option, sizeof option))
        return 0;
    __u16 old = option.size, fits = mtu - (ip->v4 ? sizeof(struct ipv4) : sizeof(struct ipv6)) - sizeof *tcp;
    if (option.kind != 2 || htons(old) <= fits)
        return 0;
    option.size = htons(fits);
    return bpf_skb_store_bytes(skb, at, &option, sizeof option, 0) ||
           bpf_l4_csum_replace(skb, ip->payload + offsetof(struct tcp, checksum), old, option.size, sizeof old);
}
