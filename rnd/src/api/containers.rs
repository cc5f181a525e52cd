//! `/containers/…`: listing, creating, controlling and removing containers.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use axum::extract::{Path, State};
use docker_api::{
    container::{self, Bounds, create, inspect, stats, update},
    error,
};
use futures::StreamExt;
use http::StatusCode;
use node::{
    containers::{StopOptions, Until, UsageSample, signal},
    engine::Engine,
};
use proto::{
    error::ApiError,
    model::{Definition, Timestamp},
};
use serde_json::{Value, json};

use super::{
    Answer,
    request::{Json, Key, Params, Version},
    respond::{done, json as answer, json_lines, json_with, not_modified},
};
use crate::networks::Networks;

/// `GET /containers/json`.
pub async fn list(
    State(engine): State<Engine>,
    State(networks): State<Networks>,
    Version(version): Version,
    query: Params,
) -> Answer {
    let filters = query.filters(&container::FILTERS)?;
    container::check(&filters)?;
    let limit = query.number::<i64>("limit")?.and_then(|n| usize::try_from(n).ok()).filter(|n| *n > 0);
    let all = query.flag("all") || limit.is_some() || filters.has("status");
    let containers = engine.containers();
    let mut listed = containers.list(query.flag("size")).await;
    listed.iter_mut().for_each(|container| networks.identify(container));
    let created_at = |key| containers.inspect(&containers.resolve(key)?).map(|c| c.definition.created_at);
    let bounds = Bounds {
        before: filters.values("before").next().map(created_at).transpose()?,
        since: filters.values("since").next().map(created_at).transpose()?,
        ancestors: filters.values("ancestor").flat_map(|key| engine.images().descendants(key)).collect(),
    };
    let (now, link_names) = (Timestamp::now(), container::link_names(&listed));
    let shown: Vec<Value> = listed
        .iter()
        .filter(|c| (all || c.run.state.is_active()) && container::matches(c, &filters, &bounds))
        .take(limit.unwrap_or(usize::MAX))
        .map(|c| {
            container::summary(
                c,
                link_names.get(c.definition.name.as_str()).map_or(&[], Vec::as_slice),
                now,
                version,
            )
        })
        .collect();
    answer(&shown)
}

/// `POST /containers/create`.
pub async fn create(State(engine): State<Engine>, query: Params, Json(body): Json<Value>) -> Answer {
    let mut request = create::read(body, query.text("name"))?;
    request.options.platform = query.text("platform").into();
    let created = engine.containers().create_with_volumes(request.definition, request.options).await?;
    request.warnings.extend(created.warnings);
    json_with(StatusCode::CREATED, &json!({"Id": created.id, "Warnings": request.warnings}))
}

/// `GET /containers/{id}/json`.
pub async fn inspect(
    State(engine): State<Engine>,
    State(networks): State<Networks>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
) -> Answer {
    let containers = engine.containers();
    let id = containers.resolve(&key)?;
    let mut container = containers.inspect(&id)?;
    networks.identify(&mut container);
    if query.flag("size") {
        container.size = Some(containers.size(&container).await);
    }
    let image = engine.images().config_json(&container.image_id);
    answer(&inspect::inspect(
        &container,
        &containers.paths(&id),
        image.as_deref(),
        &engine.execs().of(&id),
        version,
    ))
}

/// `GET /containers/{parent}/{alias}/json`: the container that a link leads to.
pub async fn inspect_linked(
    State(engine): State<Engine>,
    networks: State<Networks>,
    Path((key, alias)): Path<(String, String)>,
    version: Version,
    query: Params,
) -> Answer {
    let parent = engine.containers().inspect(&engine.containers().resolve(&key)?)?.definition;
    let link = parent.links().iter().find(|link| link.alias == alias);
    let link = link.ok_or_else(|| ApiError::not_found(format!("No such container: {key}/{alias}")))?;
    inspect(State(engine), networks, Key(link.container.clone()), version, query).await
}

/// `POST /containers/{id}/start`.
pub async fn start(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    if !query.text("checkpoint").is_empty() {
        return Err(ApiError::unsupported("checkpoints are not supported by rn; leave them out").into());
    }
    let id = engine.containers().resolve(&key)?;
    if engine.containers().start(&id).await? { done() } else { not_modified() }
}

/// Stop options: `signal`, and `t` seconds until SIGKILL; negative = never.
fn stop_options(query: &Params) -> Result<StopOptions, ApiError> {
    let signal = Some(query.text("signal")).filter(|name| !name.is_empty()).map(signal).transpose()?;
    let millis = |s: i64| u64::try_from(s).map_or(u64::MAX, |s| s.saturating_mul(1000));
    let grace = query.number::<i64>("t")?.map(|s| Duration::from_millis(millis(s)));
    Ok(StopOptions { signal, grace })
}

/// `POST /containers/{id}/stop`.
pub async fn stop(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let how = stop_options(&query)?;
    let id = engine.containers().resolve(&key)?;
    if engine.containers().stop(&id, how).await? { done() } else { not_modified() }
}

/// `POST /containers/{id}/restart`.
pub async fn restart(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let how = stop_options(&query)?;
    let id = engine.containers().resolve(&key)?;
    // It ends, with its event, even if the client hangs up.
    let restart = tokio::spawn(async move { engine.containers().restart(&id, how).await });
    restart.await.map_err(|error| ApiError::internal(error.to_string()))??;
    done()
}

/// `POST /containers/{id}/kill`.
pub async fn kill(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let id = engine.containers().resolve(&key)?;
    engine.containers().kill(&id, signal(query.text("signal"))?).await?;
    done()
}

/// `POST /containers/{id}/wait`. Sends the response head at once: the client can then start the container
/// without missing its end.
pub async fn wait(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let until = match query.text("condition") {
        "" | "not-running" => Until::NotRunning,
        "next-exit" => Until::NextExit,
        "removed" => Until::Removed,
        other => return Err(ApiError::invalid(format!("invalid condition: \"{other}\"")).into()),
    };
    let id = engine.containers().resolve(&key)?;
    let ending = engine.containers().ending(&id, until)?;
    json_lines(futures::stream::once(ending).map(|code| Ok::<_, ApiError>(json!({"StatusCode": code}))))
}

/// `POST /containers/{id}/pause`.
pub async fn pause(State(engine): State<Engine>, Key(key): Key) -> Answer {
    let id = engine.containers().resolve(&key)?;
    engine.containers().set_paused(&id, true).await?;
    done()
}

/// `POST /containers/{id}/unpause`.
pub async fn unpause(State(engine): State<Engine>, Key(key): Key) -> Answer {
    let id = engine.containers().resolve(&key)?;
    engine.containers().set_paused(&id, false).await?;
    done()
}

/// `POST /containers/{id}/rename`.
pub async fn rename(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let id = engine.containers().by_hand(&key)?;
    engine.containers().rename(&id, query.text("name")).await?;
    done()
}

/// `POST /containers/{id}/update`.
pub async fn update(State(engine): State<Engine>, Key(key): Key, Json(body): Json<Value>) -> Answer {
    let id = engine.containers().by_hand(&key)?;
    let (update, mut warnings) = update::read(body)?;
    warnings.extend(engine.containers().update(&id, update).await?);
    answer(&json!({"Warnings": warnings}))
}

/// `GET /containers/{id}/stats`: a line each second. Without `stream` only one line, and with `one-shot` that
/// comes at once, without a previous one for comparison.
pub async fn stats(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let id = engine.containers().resolve(&key)?;
    let samples = engine.containers().stats(id.clone());
    let line = move |s: UsageSample| stats::stats(id.as_str(), &s.name, s.now.as_ref(), s.before.as_ref());
    match (query.flag_or("stream", true), query.flag("one-shot")) {
        (true, true) => Err(ApiError::invalid("cannot have stream=true and one-shot=true").into()),
        (true, false) => json_lines(samples.map(line).map(Ok::<_, ApiError>)),
        (false, at_once) => {
            let mut samples = pin!(samples);
            let mut sample = samples.next().await.unwrap_or_default();
            if !at_once && sample.now.is_some() {
                sample = samples.next().await.unwrap_or_default();
            }
            answer(&line(sample))
        }
    }
}

/// `GET /rn/stats`: one measurement of each `container` that exists.
pub async fn stats_of_many(State(engine): State<Engine>, query: Params) -> Answer {
    let ids: BTreeSet<_> =
        query.texts("container").filter_map(|key| engine.containers().resolve(key).ok()).collect();
    let measurements = ids.into_iter().map(|id| {
        // The use of the processor is the difference of two samples.
        let samples = engine.containers().stats(id.clone()).skip(1);
        async move {
            let sample = pin!(samples).next().await?;
            Some(stats::stats(id.as_str(), &sample.name, sample.now.as_ref(), sample.before.as_ref()))
        }
    });
    answer(&futures::future::join_all(measurements).await.into_iter().flatten().collect::<Vec<_>>())
}

/// `DELETE /containers/{id}`. With `v`, the container's anonymous volumes too.
pub async fn remove(
    State(engine): State<Engine>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
) -> Answer {
    if query.flag("link") {
        return Err(
            ApiError::invalid("Conflict, cannot remove the default link name of the container").into()
        );
    }
    let id = engine.containers().resolve(&key)?;
    let removed = match query.flag("v") {
        true => engine.containers().remove_with_volumes(&id, query.flag("force")).await,
        false => engine.containers().remove(&id, query.flag("force")).await,
    };
    removed.map_err(|error| error::removal(error, id.as_str(), version))?;
    done()
}

/// `DELETE /containers/{parent}/{alias}?link=1`: removes a link, not the linked container.
pub async fn unlink(
    State(engine): State<Engine>,
    Path((key, alias)): Path<(String, String)>,
    query: Params,
) -> Answer {
    if !query.flag("link") {
        return Err(ApiError::not_found(format!("No such container: {key}/{alias}")).into());
    }
    let id = engine.containers().by_hand(&key)?;
    engine.containers().unlink(&id, &alias).await?;
    done()
}

/// `POST /containers/prune`.
pub async fn prune(State(engine): State<Engine>, query: Params) -> Answer {
    let filters = query.filters(&["until", "label", "label!"])?;
    let until = filters.until()?;
    let select = |Definition { created_at, spec, .. }: &Definition| {
        until.is_none_or(|until| created_at.0.saturating_mul(1_000_000) < until)
            && filters.prunes(&spec.labels)
    };
    let (removed, freed) = engine.containers().prune(select).await;
    answer(&json!({"ContainersDeleted": (!removed.is_empty()).then_some(removed), "SpaceReclaimed": freed}))
}
