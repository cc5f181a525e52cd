//! Registries as hosted ones are: with token services, credential helpers, limits and outages.

use std::{
    collections::BTreeMap, fs, net::SocketAddr, os::unix::fs::PermissionsExt, sync::Arc, time::Instant,
};

use anyhow::{Result, ensure};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use cluster_tests::{
    Cluster, Host,
    docker::CLIENT,
    image::IMAGE,
    registry::{Registry, USER, digest, empty_image, self_signed},
    stand_in::{answer, challenge, serve},
};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use serde_json::{Value, json};

/// A user who gets an identity token at the login, as at Azure's registries.
const TOKEN_USER: (&str, &str) = ("bob", "battery staple");
const IDENTITY_TOKEN: &str = "refresh me";

/// Debian's registry behind a token service that, like Docker Hub's, grants nothing on a repository that does not exist,
/// unless it is for a push.
fn token_registry(host: &Host) -> Result<Registry> {
    let (dir, (certificate, key)) = (host.dir().join("registry"), self_signed("tokens")?);
    let (bundle, repositories) =
        (host.dir().join("tokens.pem"), dir.join("data/docker/registry/v2/repositories"));
    fs::write(&bundle, certificate.pem())?;
    let header = json!({"typ": "JWT", "alg": "ES256", "x5c": [STANDARD.encode(certificate.der())]});
    let random = SystemRandom::new();
    let key =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.serialize_der(), &random).unwrap();
    let realm = serve(host, move |request, _| {
        let is_refresh = request.parameter("grant_type").as_deref() == Some("refresh_token")
            && request.parameter("refresh_token").as_deref() == Some(IDENTITY_TOKEN);
        let is_known = is_refresh || request.is_from(USER) || request.is_from(TOKEN_USER);
        if !is_known && (request.authorization.is_some() || request.line.starts_with("POST")) {
            return answer("401 No", r#"{"details":"incorrect username or password"}"#);
        }
        let scope = request.parameter("scope").unwrap_or_default();
        let access = match scope.split(':').collect::<Vec<_>>()[..] {
            [kind, name, actions]
                if is_known && (actions.contains("push") || repositories.join(name).exists()) =>
            {
                json!([{"type": kind, "name": name, "actions": actions.split(',').collect::<Vec<_>>()}])
            }
            _ => json!([]),
        };
        let claims = json!({"iss": "test", "aud": "here", "nbf": 0, "exp": u32::MAX, "access": access});
        let signed = [&header, &claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(key.sign(&random, signed.as_bytes()).unwrap());
        let mut grant = json!({"access_token": format!("{signed}.{signature}")});
        if request.is_from(TOKEN_USER) && request.parameter("offline_token").is_some() {
            grant["refresh_token"] = IDENTITY_TOKEN.into();
        }
        answer("200 OK", grant.to_string())
    })?;
    let token = json!({"realm": format!("http://{realm}/token"), "service": "here", "issuer": "test", "rootcertbundle": bundle});
    Registry::configured(
        &host.ns,
        SocketAddr::from(([127, 0, 0, 1], 5000)),
        &dir,
        json!({"auth": {"token": token}}),
    )
}

/// Runs `rnctl` as the user of [`Host::docker`], with helpers in `bin`. Returns whether it succeeded, and all its output.
fn rnctl(host: &Host, args: &[&str]) -> Result<(bool, String)> {
    let path = format!("{}:{}", host.dir().join("bin").display(), std::env::var("PATH")?);
    let mut command = host.rnctl_command(args)?;
    command.env("HOME", host.dir()).env("DOCKER_CONFIG", host.dir().join("docker")).env("PATH", path);
    let output = command.env_remove("RN_CONFIG").output()?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

fn expect(host: &Host, args: &[&str], success: bool, words: &[&str]) -> Result<()> {
    let (ok, text) = rnctl(host, args)?;
    ensure!(ok == success && words.iter().all(|word| text.contains(word)), "rnctl {args:?}: {text}");
    Ok(())
}

/// A credential helper that keeps one entry in a file.
const HELPER: &str = r#"#!/bin/sh
case $1 in
    store) cat >"$0.entry" ;;
    erase) rm "$0.entry" ;;
    get) cat "$0.entry" 2>/dev/null || { echo credentials not found in native keychain; exit 1; } ;;
    list) echo '{"127.0.0.1:5000": "someone"}' ;;
esac
"#;

#[test]
fn token_registry_works_with_passwords_identity_tokens_and_helpers() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let registry = token_registry(host)?;
    let (addr, name) = (registry.addr.to_string(), registry.name("team/new:1"));
    let login =
        |(user, password), ok, words| expect(host, &["login", "-u", user, "-p", password, &addr], ok, words);
    let pull = |ok, words| expect(host, &["pull", &name], ok, words);
    let logout = || expect(host, &["logout", &addr], true, &["Removing login credentials"]);

    login((USER.0, "wrong"), false, &["401 Unauthorized", "incorrect username or password"])?;
    login(USER, true, &["Login Succeeded"])?;
    expect(host, &["login", &addr], true, &["existing credentials", "Login Succeeded"])?;
    host.rnctl(&["tag", IMAGE, &name])?;
    expect(host, &["push", &name], true, &["Pushed"])?;
    logout()?;
    pull(false, &["pull access denied", "repository does not exist"])?;
    let status = |method, path: String| host.http(method, &path).map(|answer| answer.status);
    ensure!(status("POST", format!("/images/create?fromImage={name}"))? == 404);
    ensure!(status("GET", format!("/distribution/{name}/json"))? == 403);

    // What Docker's client has stored is used, here an identity token. It also gets to the nodes.
    host.docker(&["login", "-u", TOKEN_USER.0, "-p", TOKEN_USER.1, &addr])?;
    let dockers = host.dir().join("docker/config.json");
    ensure!(fs::read_to_string(&dockers)?.contains(IDENTITY_TOKEN));
    pull(true, &["Digest: sha256:"])?;
    expect(
        host,
        &["--config", host.dir().join("empty").to_str().unwrap(), "pull", &name],
        false,
        &["pull access denied"],
    )?;
    host.rnctl(&["rmi", &name])?;
    expect(
        host,
        &["service", "create", "-d", "--name", "web", "--with-registry-auth", &name, "/bin/rn-testd"],
        true,
        &[],
    )?;
    cluster.wait_running("web", 1)?;
    let platforms = ["service", "inspect", "-f", "{{json .Spec.TaskTemplate.Placement.Platforms}}", "web"];
    expect(host, &platforms, true, &[r#""OS":"linux""#])?;
    logout()?;
    pull(false, &["pull access denied"])?;
    // The service's own credentials resolve its tag for a client that has none.
    expect(host, &["service", "update", "-d", "--image", &name, "web"], true, &[])?;
    ensure!(cluster.inspect("web", "{{.Spec.TaskTemplate.ContainerSpec.Image}}")?.contains("@sha256:"));

    // With a helper, no file of rnctl has a secret.
    let helper = host.dir().join("bin/docker-credential-test");
    fs::create_dir(host.dir().join("bin"))?;
    fs::write(&helper, HELPER)?;
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755))?;
    for (config, user, kept) in [
        (json!({"credsStore": "missing", "credHelpers": {&addr: "test"}}), USER, USER.0),
        (json!({"credsStore": "test"}), TOKEN_USER, "<token>"),
    ] {
        fs::write(&dockers, config.to_string())?;
        login(user, true, &["Login Succeeded"])?;
        let entry: Value = serde_json::from_slice(&fs::read(helper.with_extension("entry"))?)?;
        ensure!(entry["Username"] == kept && entry["ServerURL"] == addr, "{entry}");
        ensure!(!fs::read_to_string(host.dir().join(".rn/config.json"))?.contains(&addr));
        pull(true, &[])?;
        fs::write(host.dir().join("bin/Dockerfile"), format!("FROM {name}"))?;
        expect(
            host,
            &["build", "--pull", host.dir().join("bin").to_str().unwrap()],
            true,
            &["Pulling from"],
        )?;
        logout()?;
    }
    fs::write(&dockers, r#"{"credsStore": "missing"}"#)?;
    pull(false, &["WARNING: docker-credential-missing get", "pull access denied"])?;
    login(USER, true, &["WARNING: docker-credential-missing store", "Login Succeeded"])?;
    pull(true, &[])?;
    logout()?;
    pull(false, &["pull access denied"])
}

#[test]
fn passing_failures_are_retried_and_lasting_ones_named() -> Result<()> {
    let cluster = Cluster::daemons(1)?;
    let host = cluster.manager();
    let asked = Arc::new(Mutex::new(BTreeMap::<String, Vec<Instant>>::new()));
    let (log, pushed) = (asked.clone(), Arc::new(Mutex::new(Vec::new())));
    let manifests = pushed.clone();
    let registry = serve(host, move |request, own| {
        let mut log = log.lock();
        let times = log.entry(request.line.clone()).or_default();
        times.push(Instant::now());
        let line = request.line.as_str();
        let (method, path) = line.split_once(' ').unwrap();
        let blob = empty_image().into_iter().find(|blob| line.ends_with(&digest(blob)));
        match (method, path.rsplit('/').nth(1).unwrap_or_default()) {
            _ if path == "/v2/" => challenge(own),
            _ if line.contains("%3Alost") => answer("404 No", "no route"),
            _ if line.contains("/limited/") => answer(
                "429 Slow\r\nRetry-After: 3600",
                r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your pull rate limit"}]}"#,
            ),
            ("POST", _) if line.contains("/full/") => {
                answer("403 No", r#"{"errors":[{"code":"DENIED","message":"quota exceeded"}]}"#)
            }
            // Each other request fails the first time.
            ("GET", "manifests") if times.len() == 1 => answer("429 Slow\r\nRetry-After: 2", ""),
            _ if times.len() == 1 => answer("503 Away", ""),
            _ if path.starts_with("/token") => answer("200 OK", r#"{"token":"t"}"#),
            ("GET", "v1") => {
                let results =
                    json!([{"name": "web", "star_count": 7, "description": null}, {"name": "webs"}]);
                answer("200 OK", json!({"results": results}).to_string())
            }
            ("GET", "manifests") => answer("200 OK", empty_image()[0].clone()),
            ("GET", "blobs") => answer("200 OK", blob.unwrap()),
            ("POST", _) => answer("202 Accepted\r\nLocation: /upload/1", ""),
            ("PUT", "upload") if request.parameter("digest") == Some(digest(&request.body)) => {
                answer("201 Created", "")
            }
            ("PUT", "manifests") => {
                manifests.lock().push(String::from_utf8_lossy(&request.body).into_owned());
                answer("201 Created", "")
            }
            _ => answer("404 No", ""),
        }
    })?;
    let name = |repository: &str| format!("{registry}/{repository}:1");
    host.rnctl(&["pull", &name("web")])?;
    let times = asked.lock()["GET /v2/web/manifests/1"].clone();
    ensure!((times[1] - times[0]).as_secs() >= 2, "Retry-After is obeyed");
    host.rnctl(&["push", &name("web")])?;
    ensure!(pushed.lock().concat().contains("vnd.docker.image.rootfs.diff.tar.gzip"));
    let search =
        ["search", "--filter", "stars=3", "--format", "{{.Name}} {{.StarCount}}", &format!("{registry}/web")];
    ensure!(host.rnctl(&search)? == "web 7");

    host.says(&["pull", &name("limited")], &["toomanyrequests: You have reached", "try again in 3600 s"])?;
    let (_, said) = host.rnctl_fails(&["pull", &name("lost")])?;
    ensure!(said.contains("its token service") && said.contains("404") && !said.contains("login"), "{said}");
    host.rnctl(&["tag", &name("web"), &name("full")])?;
    host.says(&["push", &name("full")], &["push access denied", "denied: quota exceeded"])
}

#[test]
fn mirror_gets_credentials_only_if_it_requires_them() -> Result<()> {
    let mut cluster = Cluster::daemons(1)?;
    let host = &mut cluster.hosts[0];
    let mirror = serve(host, |request, _| {
        let is_private = request.line.contains("/private/");
        let blob = empty_image().into_iter().find(|blob| request.line.ends_with(&digest(blob)));
        match request.authorization {
            Some(_) if !is_private => answer("400 Leaked", ""),
            _ if is_private && !request.is_from(USER) => {
                answer("401 No\r\nWWW-Authenticate: Basic realm=\"x\"", "")
            }
            _ => answer("200 OK", blob.unwrap_or_else(|| empty_image()[0].clone())),
        }
    })?;
    host.stop(Signal::SIGTERM)?;
    host.flags.push(format!("--registry-mirror=http://{mirror}"));
    host.start()?;
    fs::create_dir_all(host.dir().join("docker"))?;
    let config = json!({"auths": {"https://index.docker.io/v1/": {"username": USER.0, "password": USER.1}}});
    fs::write(host.dir().join("docker/config.json"), config.to_string())?;
    ["team/public", "team/private"].iter().try_for_each(|name| expect(host, &["pull", name], true, &[]))
}

#[test]
fn self_signed_registry_is_used_once_it_is_trusted() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let (certificate, key) = self_signed(&host.v4().to_string())?;
    let [certificate_file, key_file] = ["registry.crt", "registry.key"].map(|name| host.dir().join(name));
    fs::write(&certificate_file, certificate.pem())?;
    fs::write(&key_file, key.serialize_pem())?;
    let tls = json!({"http": {"tls": {"certificate": certificate_file, "key": key_file}}});
    let registry = Registry::configured(&host.ns, host.at(5000)[0], &host.dir().join("registry"), tls)?;
    let name = registry.name("web:1");
    host.rnctl(&["tag", IMAGE, &name])?;
    host.says(
        &["push", &name],
        &["signed by unknown authority", &format!("certs.d/{}/ca.crt", registry.addr)],
    )?;
    host.stop(Signal::SIGTERM)?;
    host.env.push(("SSL_CERT_FILE", certificate_file.display().to_string()));
    host.start()?;
    host.rnctl(&["push", &name]).map(drop)
}
