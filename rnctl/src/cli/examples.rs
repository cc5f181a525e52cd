//! Examples of the most used commands, for their help and the command reference.

use clap::Command;

const EXAMPLES: &[(&str, &[&str])] = &[
    (
        "service create",
        &[
            "rnctl service create --name web --network app --replicas 3 --publish 8080:80 nginx",
            "rnctl service create --name db --network app --mount source=data,target=/var/lib/postgresql/data postgres",
        ],
    ),
    (
        "service update",
        &[
            "rnctl service update --image nginx:1.27 --update-order start-first web",
            "rnctl service update --env-add MODE=debug --publish-add 8443:443 web",
        ],
    ),
    ("service scale", &["rnctl service scale web=5 api=2"]),
    ("service ls", &["rnctl service ls --filter name=shop_"]),
    ("service ps", &["rnctl service ps --no-trunc web"]),
    ("service logs", &["rnctl service logs --follow --tail 20 web"]),
    ("service exec", &["rnctl service exec -it web sh"]),
    ("service rollback", &["rnctl service rollback web"]),
    (
        "stack deploy",
        &["rnctl stack deploy -c shop.yml shop", "rnctl stack deploy -c shop.yml --dry-run shop"],
    ),
    ("stack rm", &["rnctl stack rm shop"]),
    (
        "network create",
        &[
            "rnctl network create --driver overlay --attachable app",
            "rnctl network create --driver overlay --opt encrypted --subnet 10.20.0.0/24 back",
        ],
    ),
    (
        "address create",
        &[
            "rnctl address create 192.0.2.10",
            "rnctl address create --constraint node.labels.edge==true 2001:db8::10",
        ],
    ),
    ("secret create", &["rnctl secret create db-password ./password.txt"]),
    ("swarm init", &["rnctl swarm init --advertise-addr 192.0.2.1"]),
    ("swarm join", &["rnctl swarm join --token SWMTKN-1-… 192.0.2.1:2377"]),
    ("node ls", &["rnctl node ls --filter role=manager"]),
    ("node update", &["rnctl node update --label-add zone=east host2"]),
    ("node drain", &["rnctl node drain --deadline 30m host2"]),
    (
        "run",
        &[
            "rnctl run --rm -it --network app alpine sh",
            "rnctl run -d --name web -p 8080:80 --restart unless-stopped nginx",
        ],
    ),
    ("doctor", &["rnctl doctor", "rnctl doctor --node host2 --format json"]),
    ("flows", &["rnctl flows --since 2m", "rnctl flows --follow"]),
    (
        "forward",
        &[
            "rnctl forward db 5432",
            "rnctl forward web.2 8080:80 :9090",
            "rnctl forward --address 0.0.0.0 web 8080:80",
        ],
    ),
    (
        "debug",
        &[
            "rnctl debug -it web --image busybox",
            "rnctl debug web.2 --image nicolaka/netshoot tcpdump -n port 80",
        ],
    ),
    ("wait", &["rnctl wait --converged --timeout 60s"]),
];

pub fn add(root: Command) -> Command {
    EXAMPLES.iter().fold(root, |root, (path, lines)| add_below(root, path, lines))
}

fn add_below(command: Command, path: &str, lines: &[&str]) -> Command {
    if path.is_empty() {
        let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        return command.after_help(format!("{before}Examples:\n  {}", lines.join("\n  ")));
    }
    let (name, rest) = path.split_once(' ').unwrap_or((path, ""));
    // `mut_subcommand` would move it to the end of the list.
    command.mut_subcommands(|sub| if sub.get_name() == name { add_below(sub, rest, lines) } else { sub })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn examples_are_valid_uses_of_their_command() {
        for (path, lines) in EXAMPLES {
            for line in *lines {
                assert!(line.starts_with(&format!("rnctl {path}")), "{line}");
                crate::cli::Cli::try_parse_from(line.split(' ')).unwrap();
            }
        }
    }
}
