//! Reads answers. None is read without a limit.

use std::time::Duration;

use chrono::{DateTime, Utc};
use reqwest::{
    Response,
    header::{DATE, HeaderMap, RETRY_AFTER},
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::failure::{Failure, Refusal};

/// So much of an error is read.
const MAX_ERROR: u64 = 64 << 10;
/// Time limit for an answer other than a blob, which could otherwise trickle for days.
const READING: Duration = Duration::from_secs(120);

/// Turns an error status into a failure.
pub async fn successful(response: Response) -> Result<Response, Failure> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let retry_after = retry_after(response.headers());
    // The status says enough if the rest is lost.
    let (code, message) = reason(&beginning(response, MAX_ERROR).await.unwrap_or_default());
    Err(Failure::Refused(Refusal { status, code, message, retry_after }))
}

/// Code and message of an error: in the form of the distribution specification, of OAuth, of Docker Hub's token service, or
/// as text.
fn reason(body: &[u8]) -> (String, String) {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let first =
        |paths: &[&str]| paths.iter().find_map(|path| json.pointer(path)?.as_str()).map(str::to_owned);
    let code = first(&["/errors/0/code", "/error"]);
    let message = first(&["/errors/0/message", "/error_description", "/details", "/message"]);
    match (code, message) {
        (None, None) => (String::new(), String::from_utf8_lossy(body).into_owned()),
        (code, message) => (code.unwrap_or_default(), message.unwrap_or_default()),
    }
}

/// `Retry-After` has seconds or a date. A date is compared with the server's clock, since ours may be wrong.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| Some(DateTime::parse_from_rfc2822(text(name)?).ok()?.to_utc());
    match text(RETRY_AFTER)?.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => (date(RETRY_AFTER)? - date(DATE).unwrap_or_else(Utc::now)).to_std().ok(),
    }
}

pub async fn json<T: DeserializeOwned>(response: Response, what: &str, limit: u64) -> Result<T, Failure> {
    go_json::from_slice(whole(response, what, limit).await?)
        .map_err(|error| Failure::invalid(&format!("its {what}"), error))
}

pub async fn whole(response: Response, what: &str, limit: u64) -> Result<Vec<u8>, Failure> {
    let body = beginning(response, limit).await?;
    if body.len() as u64 > limit {
        return Err(Failure::Invalid(format!("its {what} is larger than {} MiB", limit >> 20)));
    }
    Ok(body)
}

/// Reads until the answer ends or is longer than `limit`.
async fn beginning(mut response: Response, limit: u64) -> Result<Vec<u8>, Failure> {
    let reading = async {
        let mut body = Vec::new();
        while body.len() as u64 <= limit
            && let Some(chunk) = response.chunk().await.map_err(Failure::interrupted)?
        {
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    };
    let late = |_| Failure::Interrupted(format!("its answer did not end within {READING:?}"));
    tokio::time::timeout(READING, reading).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let seconds = |text: &str| {
            let headers = [(RETRY_AFTER, text), (DATE, "Sun, 06 Nov 1994 08:49:37 GMT")];
            let headers = headers.into_iter().map(|(name, text)| (name, text.parse().unwrap()));
            retry_after(&headers.collect()).map(|pause| pause.as_secs())
        };
        assert_eq!(seconds("7"), Some(7));
        assert_eq!(seconds("Sun, 06 Nov 1994 08:50:07 GMT"), Some(30));
        assert_eq!((seconds("Sat, 05 Nov 1994 08:00:00 GMT"), seconds("soon")), (None, None));
    }

    #[test]
    fn reasons_are_read_in_all_usual_forms() {
        for (body, code, message) in [
            (r#"{"errors":[{"code":"DENIED","message":"over quota"}]}"#, "DENIED", "over quota"),
            (r#"{"error":"invalid_grant","error_description":"expired"}"#, "invalid_grant", "expired"),
            (r#"{"details":"wrong password"}"#, "", "wrong password"),
            ("Bad Gateway", "", "Bad Gateway"),
        ] {
            assert_eq!(reason(body.as_bytes()), (code.to_owned(), message.to_owned()));
        }
    }
}
