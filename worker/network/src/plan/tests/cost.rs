//! What a pass costs in swarms of different sizes, counted in allocations, which unlike time do not depend on the machine.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

use super::{following::Follower, *};

thread_local!(static ALLOCATIONS: Cell<usize> = const { Cell::new(0) });

struct Counting;

// SAFETY: the system's allocator does all the work, and the counter allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller's promises are the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: it was allocated above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// A swarm of so many nodes, each with a service of its own that has a port and a task.
fn swarm(nodes: u16) -> World {
    let mut w = World::new();
    for n in 0..nodes {
        let (name, [high, low]) = (format!("n{n}"), (1000 + n).to_be_bytes());
        w.node(&name, &format!("10.78.{high}.{low}"), &[&format!("10.1.{high}.{low}")]);
        w.service(&name, &[&format!("10.2.{high}.{low}")], 10_000 + n, &[]);
        let task = w.task(&name, 1, &name, 1, EndpointState::Ready);
        for (network, second) in [("app", 3), ("ingress", 4)] {
            let mut record = w.view.endpoints.remove(&id(network), &task).unwrap();
            Arc::make_mut(&mut record).addrs = vec![[10, second, high, low].into()];
            w.view.endpoints.insert(record);
        }
    }
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.service_mut("web").endpoint.callers = Some(Vec::new());
    w.task("web", 1, "a", 10, EndpointState::Ready);
    w
}

/// The allocations and the steps of the passes for some changes.
fn costs(nodes: u16) -> [(usize, usize); 5] {
    let mut w = swarm(nodes);
    let mut follower = Follower::new(&w);
    let changes: [fn(&mut World); 5] = [
        |w| _ = w.task("web", 2, "b", 11, EndpointState::Ready),
        |w| w.set_alive("b", false),
        |w| w.view.endpoints.retain(|record| record.slot != 2),
        |w| w.node("d", "10.77.0.4", &["10.0.0.4"]),
        |w| _ = w.view.nodes.remove("n7"),
    ];
    changes.map(|change| {
        change(&mut w);
        let before = ALLOCATIONS.get();
        let (next, _, plan) = follower.plan(&w);
        let cost = (ALLOCATIONS.get() - before, plan.steps().count());
        follower.execute(&w, next, plan);
        cost
    })
}

#[test]
fn pass_costs_the_same_in_a_swarm_a_hundred_times_as_large() {
    for (small, large) in costs(10).into_iter().zip(costs(1000)) {
        println!("allocations and steps: {small:?} at 10 nodes, {large:?} at 1,000");
        // The trees are deeper.
        assert!(large.0 < small.0 * 3 / 2 && large.1 == small.1, "{small:?} at 10 nodes, {large:?} at 1,000");
    }
}
