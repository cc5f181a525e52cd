//! The table of paths with who may use them, and common response headers.

use axum::{
    Router,
    body::Body,
    response::{IntoResponse, Response},
    routing,
};
use docker_api::{
    error::PAGE_NOT_FOUND,
    request::version::{self, ApiVersion},
};
use http::{HeaderValue, Request, Uri, header, uri::PathAndQuery};
use proto::error::ApiError;
use tower::ServiceExt;

use super::{
    access::Access::{self, Admin, Reader, ReaderOf, ReaderWithoutProbes, ReaderWithoutTokens},
    addresses, archive, backup, buildkit, cni, containers, converged, debug, doctor, dry_run, exec, files,
    flows, forward, images, info, load, logs, networks, nodes, plugins, report,
    respond::Refusal,
    services, streams, swarm, system, takeover, tasks, trace, volume_moves, volumes, web_socket, wireguard,
};
use crate::{managers::stale, swarm::Swarm};

/// Makes the router and the list of who may use what from the same rows, so that no route is without an answer to that.
macro_rules! routes {
    ($($method:ident $path:literal $handler:path, $access:expr;)*) => {
        /// Method, path, and who may use it.
        pub(super) const ROUTES: &[(&str, &str, Access)] = &[$((stringify!($method), $path, $access)),*];

        /// All paths.
        pub fn router(state: Swarm) -> Router {
            Router::new()
                $(.route($path, routing::$method($handler)))*
                .fallback(not_found)
                .method_not_allowed_fallback(not_found)
                .with_state(state)
        }
    };
}

routes! {
    get    "/_ping"                         system::ping,                 Reader;
    get    "/version"                       info::version,                Reader;
    get    "/info"                          info::info,                   Reader;
    get    "/system/df"                     system::disk_usage,           Reader;
    get    "/events"                        system::events,               Reader;
    post   "/auth"                          system::auth,                 Admin;
    get    "/plugins"                        plugins::list,                Reader;
    get    "/plugins/{*rest}"                plugins::of_one,              Admin;
    post   "/plugins/{*rest}"                plugins::to_one,              Admin;
    delete "/plugins/{*rest}"                plugins::remove,              Admin;
    post   "/build"                         images::build,                Admin;
    post   "/build/cancel"                  buildkit::cancel,             Admin;
    post   "/build/prune"                   system::prune_builds,         Admin;
    post   "/commit"                        images::commit,               Admin;
    post   "/session"                       buildkit::session,            Admin;
    post   "/grpc"                          buildkit::control,            Admin;
    get    "/swarm"                         swarm::inspect,               ReaderWithoutTokens;
    post   "/swarm/init"                    swarm::init,                  Admin;
    post   "/swarm/join"                    swarm::join,                  Admin;
    post   "/swarm/leave"                   swarm::leave,                 Admin;
    post   "/swarm/update"                  swarm::update,                Admin;
    get    "/swarm/unlockkey"               swarm::unlock_key,            Admin;
    post   "/swarm/unlock"                  swarm::unlock,                Admin;
    get    "/nodes"                         nodes::list,                  Reader;
    get    "/nodes/{id}"                    nodes::inspect,               Reader;
    delete "/nodes/{id}"                    nodes::remove,                Admin;
    post   "/nodes/{id}/update"             nodes::update,                Admin;
    get    "/services"                      services::list,               Reader;
    post   "/services/create"               services::create,             Admin;
    get    "/services/{id}"                 services::inspect,            Reader;
    delete "/services/{id}"                 services::remove,             Admin;
    post   "/services/{id}/update"          services::update,             Admin;
    get    "/services/{id}/logs"            logs::of_service,             Reader;
    get    "/tasks"                         tasks::list,                  Reader;
    get    "/tasks/{id}"                    tasks::inspect,               Reader;
    get    "/tasks/{id}/logs"               logs::of_task,                Reader;
    get    "/secrets"                       files::secrets,               Admin;
    post   "/secrets/create"                files::create_secret,         Admin;
    get    "/secrets/{id}"                  files::secret,                Admin;
    delete "/secrets/{id}"                  files::remove_secret,         Admin;
    post   "/secrets/{id}/update"           files::update_secret,         Admin;
    get    "/configs"                       files::configs,               Reader;
    post   "/configs/create"                files::create_config,         Admin;
    get    "/configs/{id}"                  files::config,                Reader;
    delete "/configs/{id}"                  files::remove_config,         Admin;
    post   "/configs/{id}/update"           files::update_config,         Admin;
    get    "/networks"                      networks::list,               Reader;
    post   "/networks/create"               networks::create,             Admin;
    post   "/networks/prune"                networks::prune,              Admin;
    get    "/networks/{*rest}"              networks::inspect,            Reader;
    post   "/networks/{*rest}"              networks::to_one,             Admin;
    delete "/networks/{*rest}"              networks::remove,             Admin;
    get    "/distribution/{*rest}"          images::in_registry,          Admin;
    get    "/containers/json"               containers::list,             Reader;
    post   "/containers/create"             containers::create,           Admin;
    post   "/containers/prune"              containers::prune,            Admin;
    delete "/containers/{id}"               containers::remove,           Admin;
    delete "/containers/{id}/{alias}"       containers::unlink,           Admin;
    get    "/containers/{id}/json"          containers::inspect,          Reader;
    get    "/containers/{id}/{alias}/json"  containers::inspect_linked,   Reader;
    get    "/containers/{id}/top"           exec::top,                    Admin;
    post   "/containers/{id}/start"         containers::start,            Admin;
    post   "/containers/{id}/stop"          containers::stop,             Admin;
    post   "/containers/{id}/restart"       containers::restart,          Admin;
    post   "/containers/{id}/kill"          containers::kill,             Admin;
    post   "/containers/{id}/rename"        containers::rename,           Admin;
    post   "/containers/{id}/pause"         containers::pause,            Admin;
    post   "/containers/{id}/unpause"       containers::unpause,          Admin;
    post   "/containers/{id}/update"        containers::update,           Admin;
    get    "/containers/{id}/stats"         containers::stats,            Reader;
    get    "/containers/{id}/archive"       archive::get,                 Admin;
    head   "/containers/{id}/archive"       archive::stat,                Admin;
    put    "/containers/{id}/archive"       archive::put,                 Admin;
    get    "/containers/{id}/export"        archive::export,              Admin;
    get    "/containers/{id}/changes"       archive::changes,             Admin;
    post   "/containers/{id}/wait"          containers::wait,             Admin;
    get    "/containers/{id}/logs"          streams::logs,                Reader;
    post   "/containers/{id}/attach"        streams::attach,              Admin;
    get    "/containers/{id}/attach/ws"     web_socket::attach,           Admin;
    post   "/containers/{id}/resize"        streams::resize,              Admin;
    post   "/containers/{id}/exec"          exec::create,                 Admin;
    post   "/exec/{id}/start"               exec::start,                  Admin;
    post   "/exec/{id}/resize"              exec::resize,                 Admin;
    get    "/exec/{id}/json"                exec::inspect,                Reader;
    get    "/images/json"                   images::list,                 Reader;
    post   "/images/create"                 images::create,               Admin;
    post   "/images/load"                   images::load,                 Admin;
    post   "/images/prune"                  images::prune,                Admin;
    get    "/images/get"                    images::save,                 Admin;
    get    "/images/search"                 images::search,               Admin;
    get    "/images/{*rest}"                images::of_one,               ReaderOf(&["/json", "/history"]);
    post   "/images/{*rest}"                images::to_one,               Admin;
    delete "/images/{*rest}"                images::remove,               Admin;
    get    "/volumes"                       volumes::list,                Reader;
    post   "/volumes/create"                volumes::create,              Admin;
    post   "/volumes/prune"                 volumes::prune,               Admin;
    get    "/volumes/{*id}"                 volumes::inspect,             Reader;
    delete "/volumes/{*id}"                 volumes::remove,              Admin;
    put    "/volumes/{*id}"                 system::no_cluster_volumes,   Admin;
    get    "/rn/doctor"                     doctor::diagnose,             ReaderWithoutProbes;
    get    "/rn/facts"                      doctor::facts,                Admin;
    get    "/rn/converged"                  converged::watch,             Reader;
    post   "/rn/swarm/raise-level"          swarm::raise_level,           Admin;
    post   "/rn/swarm/backup"               backup::take,                 Admin;
    post   "/rn/swarm/verify-backup"        backup::verify,               Admin;
    post   "/rn/swarm/restore"              backup::restore,              Admin;
    post   "/rn/swarm/follow"               backup::follow,               Admin;
    any    "/rn/takeover/docker/{*rest}"     takeover::docker,             Admin;
    any    "/rn/takeover/nodes/{id}/{*rest}" takeover::peers::node,        Admin;
    get    "/rn/takeover/machine"            takeover::machine,            Admin;
    get    "/rn/takeover/secrets"            takeover::secrets::read,      Admin;
    get    "/rn/takeover/settings"           takeover::settings::plan,     Admin;
    post   "/rn/takeover/settings"           takeover::settings::bring,    Admin;
    post   "/rn/takeover/missing-paths"      takeover::missing_paths,      Admin;
    post   "/rn/takeover/paths"              takeover::paths,              Admin;
    post   "/rn/takeover/ports"              takeover::ports,              Admin;
    get    "/rn/takeover/connections"        takeover::connections,        Admin;
    get    "/rn/takeover/listeners/{id}"     takeover::listeners,          Admin;
    post   "/rn/takeover/images"             takeover::images::copy,       Admin;
    get    "/rn/takeover/volumes"            takeover::volumes::list,      Admin;
    post   "/rn/takeover/volumes/{id}"       takeover::volumes::transfer,  Admin;
    post   "/rn/takeover/lock"               takeover::record::lock,       Admin;
    get    "/rn/takeover/record"             takeover::record::read,       Admin;
    put    "/rn/takeover/record"             takeover::record::write,      Admin;
    delete "/rn/takeover/record"             takeover::record::remove,     Admin;
    get    "/rn/stats"                      containers::stats_of_many,    Reader;
    post   "/rn/containers/{id}/forward"    forward::connect,             Admin;
    post   "/rn/containers/{id}/debug"      debug::create,                Admin;
    get    "/rn/log"                        report::log,                  Admin;
    get    "/rn/assignments"                report::assignments,          Admin;
    get    "/rn/kernel"                     report::kernel_objects,       Admin;
    get    "/rn/metrics"                    report::metrics,              Reader;
    get    "/rn/outdated-copies"            services::outdated_copies,    Admin;
    post   "/rn/services/check"             services::check,              Admin;
    post   "/rn/services/{id}/rebalance"    services::rebalance,          Admin;
    get    "/rn/addresses"                  addresses::list,              Reader;
    post   "/rn/addresses"                  addresses::create,            Admin;
    get    "/rn/addresses/{id}"             addresses::inspect,           Reader;
    delete "/rn/addresses/{id}"             addresses::remove,            Admin;
    post   "/rn/addresses/{id}/move"        addresses::move_to,           Admin;
    get    "/rn/volumes/{id}/export"        volumes::export,              Admin;
    post   "/rn/volumes/{id}/import"        volumes::import,              Admin;
    get    "/rn/volume-moves"               volume_moves::list,           Reader;
    post   "/rn/volume-moves"               volume_moves::begin,          Admin;
    post   "/rn/volume-moves/cancel"        volume_moves::cancel,         Admin;
    get    "/rn/volume-moves/{id}"          volume_moves::inspect,        Reader;
    get    "/rn/volume-moves/{id}/progress" volume_moves::progress,       Reader;
    get    "/rn/wireguard"                  wireguard::status,            Reader;
    get    "/rn/wireguard/warnings"         wireguard::warnings,          Admin;
    post   "/rn/dry-run"                    dry_run::run,                 Admin;
    post   "/rn/dry-run/ports"              dry_run::ports,               Admin;
    post   "/rn/trace"                      trace::run,                   Admin;
    post   "/rn/trace/route"                trace::route,                 Admin;
    post   "/rn/trace/listeners"            trace::listeners,             Admin;
    post   "/rn/trace/connect"              trace::connect,               Admin;
    post   "/rn/trace/watch"                trace::watch,                 Admin;
    post   "/rn/networks/{id}/update"       networks::update,             Admin;
    get    "/rn/flows"                      flows::list,                  Reader;
    get    "/rn/load"                       load::of_swarm,               Reader;
    get    "/rn/load/local"                 load::of_machine,             Reader;
    post   "/rn/cni/add"                    cni::add,                     Admin;
    post   "/rn/cni/check"                  cni::check,                   Admin;
    post   "/rn/cni/del"                    cni::delete,                  Admin;
    post   "/rn/cni/gc"                     cni::collect,                 Admin;
    get    "/rn/cni/status"                 cni::status,                  Admin;
}

async fn not_found() -> Refusal {
    ApiError::not_found(PAGE_NOT_FOUND).into()
}

/// Answers a request. The API version in the path does not affect routing.
pub async fn answer(router: Router, request: Request<Body>) -> Result<Response, !> {
    let route = |mut request| async move {
        match versioned(&mut request) {
            Ok(()) => stale::marked(router.oneshot(request)).await,
            Err(error) => Ok(Refusal(error).into_response()),
        }
    };
    let mut response = super::drain::after(request, route).await?;
    let headers = response.headers_mut();
    let fixed = [
        ("Api-Version", ApiVersion::NEWEST.to_string()),
        ("Docker-Experimental", "false".into()),
        ("Ostype", "linux".into()),
        ("Server", format!("rn/{} (linux)", env!("CARGO_PKG_VERSION"))),
    ];
    for (name, value) in fixed {
        if let Ok(value) = HeaderValue::from_str(&value) {
            // Another node's answer keeps its own.
            headers.entry(name).or_insert(value);
        }
    }
    // Responses must not be cached, and browsers must not guess the type of streams.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    Ok(response)
}

/// A request's URI as the client has sent it.
#[derive(Clone)]
pub struct SentUri(pub Uri);

/// Removes the version from the path, and slashes that clients leave at its end or before a container's name.
fn versioned(request: &mut Request<Body>) -> Result<(), ApiError> {
    let (named, rest) = version::split(request.uri().path());
    let named = named.unwrap_or(ApiVersion::NEWEST).check_supported()?;
    let mut text =
        format!("/{}", rest.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/"));
    if let Some(query) = request.uri().query() {
        text.extend(["?", query]);
    }
    let path = PathAndQuery::try_from(text).map_err(|e| ApiError::invalid(e.to_string()))?;
    let sent = std::mem::replace(request.uri_mut(), Uri::from(path));
    request.extensions_mut().insert(SentUri(sent));
    request.extensions_mut().insert(named);
    Ok(())
}
