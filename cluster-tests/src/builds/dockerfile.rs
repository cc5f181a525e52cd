//! Generates a Dockerfile and the flags of its build, from all that Debian 13's BuildKit knows.

use std::{fmt, net::SocketAddr};

use super::context::NOTE_DIGEST;
use crate::chaos::dice::Dice;

/// Beside the context.
pub const SECRET_FILE: &str = "token";

const VARIABLES: &[&str] = &["A", "B", "V", "EMPTY", "http_proxy"];
const VALUES: &[&str] = &[
    "plain",
    "v1.2.3",
    "a/b/c.tar.gz",
    r#""two  words""#,
    r#"'single $A \'"#,
    r#""double $A \$B \" \x""#,
    r"back\ slash\\",
    r#""""#,
    "x=y",
    "é",
    "#hash",
    "$A",
    "${B}x",
    "$A$B$",
    "$1a$@$-$é",
    "$TARGETARCH/${TARGETOS}",
    "$PATH:/more",
    "${UNSET:-default}",
    "${EMPTY-kept}",
    "${EMPTY:-$A}",
    "${A:+set}",
    "${EMPTY+set}",
    r#""${UNSET:-${V:-"inner"} x}""#,
    r"${UNSET:-\${B}:}",
    r"${A:-{a}}",
    "${PATH:?}",
    "${V#v}",
    "${V#*.}",
    "${V##*.}",
    "${V%.*}",
    "${V%%.*}",
    "${PATH##*/}",
    "${V%?}",
    "${V/./-}",
    "${V//./_}",
    r"${PATH//\//|}",
    "${V/1*/x}",
];
const SOURCES: &[&str] = &[
    ".",
    "./",
    "/",
    "a.txt",
    "./b.txt",
    "../a.txt",
    "/run.sh",
    "run.sh",
    "empty",
    "zeros.img",
    ".hidden",
    "app",
    "app/",
    "app/.",
    "app/void",
    "app/main.py",
    "app/sparse",
    "conf.d",
    "*.txt",
    "?.txt",
    "[ab].txt",
    "[^a].txt",
    "[[]x].md",
    "*/*.py",
    "app/**/*.py",
    "conf.d/*",
    "c*",
    "with*",
    ".npmrc*",
    "to-file",
    "to-dir",
    "to-d*/",
    "app/up",
    "app/absolute",
    "app/absolute/one.conf",
    "${UNSET:-app}/a.txt",
    "plain.tar",
    "packed.tgz",
];
const ARCHIVES: &[&str] = &[
    "plain.tar",
    "packed.tgz",
    "packed.txz",
    "packed.bin",
    "packed.t*",
    "nothing.tar",
    "false.tar",
    "text.gz",
    "to-tar",
];
/// What [`MAKE`] leaves, and files of the base images.
const STAGE_SOURCES: &[&str] = &[
    "/out",
    "/out/",
    "out/.",
    "/out/*",
    "/out/tool",
    "/out/sub",
    "/out/s*/f*",
    "/out/relative",
    "/out/absolute",
    "/out/dir-link",
    "/out/none*",
    "/tmp",
    "/opt",
    "/www",
    "/etc/passwd",
    "/var",
];
const MAKE: &str = "mkdir -p /out/sub && cd /out && echo t >tool && echo f >sub/file && ln -f tool sub/hard && \
                    ln -sfn sub/file relative && ln -sfn /etc/group absolute && ln -sfn /out/sub dir-link && \
                    mkfifo sub/pipe; chown -hR 1000:50 /out; chmod 4755 tool; chmod 2750 sub; touch -t 200202020202 tool";
const DESTINATIONS: &[&str] = &[
    "/d§",
    "/d§/",
    "/d§/deep/er",
    "/d§/deep/er/",
    "/d§/.",
    "/d§/../e§/",
    "d§",
    "./d§/",
    "../d§/",
    ".",
    "./",
    "/",
    "/shared/",
    "/opt",
    "/opt/d§/",
    "/www/d§/",
    "/data/",
    "/lib",
    "/var/run/d§",
    "/var/app/",
    "/etc/linked",
    "/${UNSET:-d§}/",
];
const OWNERS: &[&str] =
    &["app", "app:staff", "www:1001", "33", "1000", "4242:4343", "0:users", "root", "${UNSET:-www}"];
const SCRIPTS: &[&str] = &[
    "rm -rf /shared /opt/* /var/app",
    "rm -rf /srv; mkdir /srv; echo new >/srv/f§",
    "mkdir -p /shared/lib /data/d§; echo v >/data/f§",
    "chown -R app /shared /data; chmod 700 /usr",
    "mv /usr/lib /usr/lib§; mkdir /usr/lib",
    "ln -s /shared /link§; ln /etc/passwd /hard§",
    "mknod /null§ c 1 3; : >/empty§; mkdir /void§",
    "truncate -s 100000 /sparse§",
    "touch f§; touch -t 200101010101 /tmp/f§",
    "cat /shared/* >/tmp/f§",
    "echo 'late:x:77:78::/:/bin/sh' >>/etc/passwd",
    "ls -a /run /srv >/tmp/f§; umask >>/tmp/f§",
];
const OBSERVE: &str =
    "echo \"$A|$B|$V|${EMPTY-unset}|$http_proxy|$HTTP_PROXY|$TARGETARCH|$HOME|$PATH|$(id)|$(pwd)\" >/tmp/f§";
/// Each with a command that looks at it.
const MOUNTS: &[(&str, &str)] = &[
    ("target=/m/§", "stat -c '%u %g %a' /m/§/a.txt /m/§/app"),
    ("type=bind,source=app,target=in§", "ls -A in§; touch in§/x"),
    ("src=a.txt,dst=/etc/a§", "cat /etc/a§"),
    ("source=conf.d,target=/srv,rw", "touch /srv/x; ls /srv"),
    ("source=to-dir,target=/m", "ls /m"),
    ("from=plain,source=/opt,target=/m", "stat -c '%u %a' /m"),
    (
        "type=cache,target=/var/cache/apt,sharing=locked",
        "touch /var/cache/apt/x; stat -c '%u %a' /var/cache/apt",
    ),
    ("type=cache,target=/root/.cache,uid=1000,gid=50,mode=0750", "stat -c '%u %g %a' /root/.cache"),
    ("type=tmpfs,target=/scratch,size=1m", "touch /scratch/x; df /scratch | tr -s ' ' | cut -d' ' -f2"),
    ("type=secret,id=token", "cat /run/secrets/token; stat -c '%u %a' /run/secrets/token"),
    ("type=secret,id=token,target=/opt/key,uid=1000,mode=0440", "stat -c '%u %a' /opt/key"),
    ("type=secret,id=missing", "cat /run/secrets/missing"),
];
const SETTINGS: &[&str] = &[
    r#"CMD ["echo", "$A", "a\tb"]"#,
    "CMD echo  $A",
    "CMD []",
    r#"CMD [""]"#,
    "CMD ['not', 'json']",
    "CMD [ -e /x ] && echo",
    r#"ENTRYPOINT ["/bin/sh", "-c"]"#,
    "ENTRYPOINT exec env",
    "ENTRYPOINT []",
    r#"SHELL ["/bin/sh", "-ec"]"#,
    r#"SHELL ["/bin/env", "B=of-shell", "sh", "-c"]"#,
    "EXPOSE 80 53/udp 443/TCP",
    "EXPOSE 7000-7002/udp",
    "EXPOSE ${UNSET:-81} 82",
    "EXPOSE 8080:80 127.0.0.1:90:91/sctp",
    "VOLUME /data /v§/",
    r#"VOLUME ["/with space", "/${UNSET:-v}"]"#,
    "VOLUME relative",
    "VOLUME /shared",
    "STOPSIGNAL 9",
    "STOPSIGNAL ${UNSET:-term}",
    "STOPSIGNAL SIGRTMIN+3",
    "HEALTHCHECK NONE",
    "HEALTHCHECK --interval=1m30s --timeout=500ms --retries=2 CMD wget -q $A || exit 1",
    r#"HEALTHCHECK --start-period="5s" --start-interval=1s cmd ["true", "x"]"#,
    r#"MAINTAINER The "team" <$A>"#,
    "USER app",
    "USER app:staff",
    "USER 4242",
    "USER ${UNSET:-33:33}",
    "USER root",
    "WORKDIR /w§",
    "WORKDIR /w§/deep/",
    "WORKDIR relative/../w§",
    "WORKDIR ..",
    "WORKDIR /",
    "WORKDIR /opt",
    "WORKDIR /www/w§",
    "WORKDIR /var/app",
    r#"WORKDIR "/with space""#,
    "WORKDIR /w/${V:-none}",
    "ONBUILD ENV B=triggered$A",
    "ONBUILD  copy --chown=33 a.txt /triggered/",
    "ONBUILD ARG V=triggered",
    "ONBUILD RUN echo $B >/tmp/triggered",
];
const MISTAKES: &[&str] = &[
    "ARG =x",
    "ENV A",
    "ENV A=1 B",
    "ENV =1",
    "ENV A=\"open",
    "ENV A=${B",
    "ENV A=${}",
    "ENV A=${UNSET?}",
    "ENV A=${B^}",
    "ENV --flag A=1",
    "LABEL only",
    "EXPOSE http",
    "EXPOSE 70000",
    "EXPOSE 9-1",
    "EXPOSE 80/icmp",
    "VOLUME [\"\"]",
    "STOPSIGNAL NOPE",
    "SHELL /bin/sh -c",
    "SHELL []",
    "CMD [1]",
    "HEALTHCHECK CMD",
    "HEALTHCHECK --retries=-1 CMD true",
    "HEALTHCHECK --interval=1ns CMD true",
    "ONBUILD FROM plain",
    "FROM plain AS 1st",
    "COPY a.txt",
    "COPY missing /x",
    "COPY app /etc/passwd",
    "COPY a.txt /etc/passwd/",
    "COPY app/lib/nowhere /x",
    "COPY --chown=1 --chown=2 a.txt /x",
    "COPY --from=7 a.txt /x",
    "COPY --chmod=999 a.txt /x",
    "RUN --mount=type=cache true",
    "RUN --mount=type=secret,id=missing,required true",
    "RUN exit 1",
];

pub struct Recipe {
    pub dockerfile: String,
    pub flags: Vec<String>,
}

impl Recipe {
    pub fn new(dice: &mut Dice, server: SocketAddr) -> Self {
        let mut generator = Generator { dice, server, lines: Vec::new(), stages: Vec::new() };
        for _ in 0..generator.dice.below(3) {
            let line = generator.argument();
            generator.push(&line);
        }
        for _ in 0..generator.dice.choose(&[1, 1, 2, 2, 3, 4]) {
            generator.stage();
        }
        let dockerfile = generator.text();
        let flags = generator.flags(dockerfile.contains("id=token"));
        Self { dockerfile, flags }
    }

    pub fn has_secret(&self) -> bool {
        self.flags.iter().any(|flag| flag.starts_with("--secret"))
    }
}

impl fmt::Display for Recipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "build {}\n{}", self.flags.join(" "), self.dockerfile)
    }
}

#[derive(Clone, Copy, Default)]
struct Stage {
    is_named: bool,
    has_shell: bool,
    /// [`MAKE`] has run in it.
    has_output: bool,
}

struct Generator<'a> {
    dice: &'a mut Dice,
    server: SocketAddr,
    lines: Vec<String>,
    stages: Vec<Stage>,
}

impl Generator<'_> {
    /// Replaces `§` with the line's number, which makes its paths unique.
    fn push(&mut self, line: &str) {
        self.lines.push(line.replace('§', &self.lines.len().to_string()));
    }

    fn stage(&mut self) {
        let number = self.stages.len();
        let named = self.stages.iter().enumerate().filter(|(_, stage)| stage.is_named);
        let earlier = self.dice.pick(named.map(|(number, stage)| (format!("stage{number}"), *stage)));
        let with_shell = Stage { has_shell: true, ..Stage::default() };
        let (base, mut stage) = match (self.dice.below(8), earlier) {
            (0..3, Some(earlier)) => earlier,
            (3, _) => ("scratch".to_owned(), Stage::default()),
            _ => {
                let bases =
                    ["plain", "configured", "${UNSET:-plain}:latest", "--platform=$BUILDPLATFORM plain"];
                (self.dice.choose(&bases).to_owned(), with_shell)
            }
        };
        stage.is_named = !self.dice.one_in(5);
        let name = if stage.is_named { format!(" AS Stage{number}") } else { String::new() };
        self.push(&format!("FROM {base}{name}"));
        if !stage.has_shell {
            self.push("COPY --from=plain /etc/passwd /etc/group /etc/");
        } else if !stage.has_output && self.dice.one_in(2) {
            self.push("USER 0");
            self.push(&format!("RUN {MAKE}"));
            stage.has_output = true;
        }
        for _ in 0..2 + self.dice.below(7) {
            let line = self.instruction(stage);
            self.push(&line);
        }
        if stage.has_shell && self.dice.one_in(2) {
            self.push(&format!("RUN {OBSERVE}"));
        }
        self.stages.push(stage);
    }

    fn instruction(&mut self, stage: Stage) -> String {
        if self.dice.one_in(90) {
            return self.dice.choose(MISTAKES).to_owned();
        }
        match self.dice.below(16) {
            0..2 => self.argument(),
            2..4 => self.pairs(),
            4..7 => self.dice.choose(SETTINGS).to_owned(),
            7..9 if stage.has_shell => self.run(),
            9..12 if !self.stages.is_empty() => self.copy_from_stage(),
            12 => self.add(),
            _ => self.copy(),
        }
    }

    fn argument(&mut self) -> String {
        let name = self.dice.choose(VARIABLES);
        match self.dice.below(6) {
            0 => format!("ARG {name}"),
            // Before the first stage, this BuildKit takes its value away, which later ones do not.
            1 if !self.lines.iter().all(|line| line.starts_with("ARG")) => format!("ARG TARGETARCH {name}"),
            2 => "ARG V=v1.2.3 EMPTY=".to_owned(),
            _ => format!("ARG {name}={}", self.dice.choose(VALUES)),
        }
    }

    fn pairs(&mut self) -> String {
        let word = self.dice.choose(&["ENV", "ENV", "LABEL"]);
        let name = self.dice.choose(&["A", "B", "V", "EMPTY", "\"B\"", "a.b-c", "K${UNSET:-ey}"]);
        let [first, second] = [(); 2].map(|()| self.dice.choose(VALUES));
        match self.dice.below(4) {
            0 => format!("{word} {name}  {first} {second}"),
            1 => format!("{word} V=v4.5.6 {name}={first} B={second}"),
            _ => format!("{word} {name}={first}"),
        }
    }

    fn run(&mut self) -> String {
        let script = self.dice.choose(SCRIPTS);
        match self.dice.below(12) {
            0..3 => {
                let (mount, look) = self.dice.choose(MOUNTS);
                format!("RUN --mount={mount} ({look}) >/tmp/f§ 2>&1 || true")
            }
            3 => format!("RUN <<END\n{OBSERVE}\n# a comment \\\n\n({script}) || true\nEND"),
            4 => format!("RUN <<-'END'\n#!/bin/sh -e\n\t{OBSERVE}\n\tEND"),
            5 => "RUN cat <<A >/tmp/f§ && cat <<-\"B\" >>/tmp/f§\n$A \\$B\nA\n\t$A\nB".to_owned(),
            6 => r#"RUN ["/bin/sh", "-c", "echo \"$0 $A\" >/tmp/f§", "$A"]"#.to_owned(),
            7 => format!("RUN --network=none {OBSERVE}"),
            _ => format!("RUN ({script}) 2>/dev/null || true"),
        }
    }

    fn copy(&mut self) -> String {
        let word = self.dice.choose(&["COPY", "COPY", "ADD"]);
        let flags = self.copy_flags();
        let [first, second] = [(); 2].map(|()| self.dice.choose(SOURCES));
        let to = self.dice.choose(DESTINATIONS);
        match self.dice.below(10) {
            0 => format!("{word} {flags}{first} {second} {to}"),
            1 => format!(r#"{word} {flags}["with space/a b", "{first}", "/to d§/"]"#),
            2 => {
                let marker = self.dice.choose(&["<<END", "<<-END", "<<'END'", "<<\"END\" a.txt"]);
                format!("{word} {flags}{marker} {to}\n\t'$A' \"${{V:-x}}\" \\$B \\\\ \\n \\\n# kept\nEND")
            }
            _ => format!("{word} {flags}{first} {to}"),
        }
    }

    fn copy_from_stage(&mut self) -> String {
        let number = self.dice.below(self.stages.len());
        let stage = self.stages[number];
        let from = if stage.is_named && !self.dice.one_in(3) {
            format!("STAGE{number}")
        } else {
            number.to_string()
        };
        // BuildKit fails if a pattern matches a directory with a dangling link, as those of the context have.
        let source = match stage {
            Stage { has_output: true, .. } => self.dice.choose(STAGE_SOURCES),
            Stage { has_shell: true, .. } => self.dice.choose(&["/tmp", "/opt", "/data", "/srv", "/etc/p*d"]),
            _ => self.dice.choose(&["/", "/etc", "/etc/*p"]),
        };
        format!("COPY --from={from} {}{source} {}", self.copy_flags(), self.dice.choose(DESTINATIONS))
    }

    fn add(&mut self) -> String {
        let server = self.server;
        let source = match self.dice.below(8) {
            0 => format!("http://{server}/{}", self.dice.choose(&["note?a=b", "dated", "packed.tgz"])),
            1 => format!(
                "--checksum={NOTE_DIGEST} http://{server}/{}",
                self.dice.choose(&["note", "note", "dated"])
            ),
            2 => format!("http://{server}/r.git{}", self.dice.choose(&["", "#v1", "#main:sub"])),
            _ => self.dice.choose(ARCHIVES).to_owned(),
        };
        format!("ADD {}{source} {}", self.copy_flags(), self.dice.choose(DESTINATIONS))
    }

    fn copy_flags(&mut self) -> String {
        let mut flags = String::new();
        if self.dice.one_in(3) {
            flags += &format!("--chown={} ", self.dice.choose(OWNERS));
        }
        if self.dice.one_in(5) {
            flags += &format!("--chmod={} ", self.dice.choose(&["755", "0640", "4711", "\"0\""]));
        }
        if self.dice.one_in(12) {
            flags += self.dice.choose(&["--link ", "--link=false "]);
        }
        flags
    }

    /// The lines, in the spellings that mean the same.
    fn text(&mut self) -> String {
        let uses_backtick = self.dice.one_in(10);
        let escape = if uses_backtick { '`' } else { '\\' };
        let mut text = self.dice.choose(&["", "", "", "\u{feff}"]).to_owned();
        if uses_backtick {
            text += "# Escape = `\n";
        }
        for line in &self.lines {
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            text += &match self.dice.below(14) {
                0 => format!("{} {rest}", word.to_lowercase()),
                1 => format!("  {word}\t{rest}"),
                2 => format!("{word} {escape}\n  {rest}"),
                3 => format!("{word} {escape} \n  # a comment {escape}\n\n{rest}"),
                4 => format!("\n# escape=x\n{line}"),
                _ => line.clone(),
            };
            text.push('\n');
        }
        if self.dice.one_in(15) { text.replace('\n', "\r\n") } else { text }
    }

    fn flags(&mut self, has_secret: bool) -> Vec<String> {
        let mut flags = vec!["--network=none".to_owned()];
        for name in VARIABLES {
            if self.dice.one_in(5) {
                flags
                    .push(format!("--build-arg={name}={}", self.dice.choose(&["given", "$B \"x\"", "v9.8"])));
            }
        }
        if self.dice.one_in(8) {
            flags.push("--label=a.b-c=$A \"given\"".to_owned());
        }
        let named = self.stages.iter().enumerate().filter(|(_, stage)| stage.is_named);
        if let Some((number, _)) = self.dice.pick(named).filter(|_| self.dice.one_in(8)) {
            flags.push(format!("--target=stage{number}"));
        }
        if has_secret {
            flags.push(format!("--secret=id=token,src={SECRET_FILE}"));
        }
        flags
    }
}
