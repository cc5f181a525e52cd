//! Building and sending requests.

use std::{fmt::Display, io};

use bytes::Bytes;
use docker_api::rn::NODE_HEADER;
use futures::{Stream, StreamExt};
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::{
    Client,
    answer::{ByteStream, JsonLines, Response},
    output::{Pieces, Upgraded},
};
use crate::{
    exit::Failure,
    output::{filter::Filters, listing::Row},
};

/// The body of a request.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Characters that are not escaped in a path: the unreserved ones of RFC 3986, and those of image names.
const KEPT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b':')
    .remove(b'@');

/// Reads a file or standard input as a stream.
pub fn bytes_of(reader: impl AsyncRead + Send + 'static) -> impl Stream<Item = io::Result<Bytes>> + Send {
    ReaderStream::with_capacity(reader, 64 << 10)
}

/// A request.
#[must_use]
pub struct Request<'a> {
    client: &'a Client,
    method: Method,
    path: String,
    query: String,
    has_query: bool,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Body,
    /// An error found while building the request.
    bad: Option<Failure>,
}

impl<'a> Request<'a> {
    pub(super) fn new(client: &'a Client, method: Method, path: &[&str]) -> Self {
        let mut text = client.proxy.clone().unwrap_or_else(|| format!("/v{}", client.version));
        for part in path {
            text.push('/');
            text.extend(utf8_percent_encode(part, KEPT));
        }
        Self::unversioned(client, method, &text)
    }

    pub(super) fn unversioned(client: &'a Client, method: Method, path: &str) -> Self {
        Self {
            client,
            method,
            path: path.to_owned(),
            query: String::new(),
            has_query: false,
            headers: Vec::new(),
            body: empty(),
            bad: None,
        }
    }

    /// Adds a query parameter.
    pub fn query(mut self, name: &str, value: impl Display) -> Self {
        let mut query = form_urlencoded::Serializer::new(std::mem::take(&mut self.query));
        query.append_pair(name, &value.to_string());
        self.query = query.finish();
        self.has_query = true;
        self
    }

    /// Adds a query parameter if it has a value.
    pub fn query_opt(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }

    /// Adds a query parameter unless it is empty.
    pub fn text(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.query(name, value) }
    }

    /// Adds a query parameter if it is true.
    pub fn flag(self, name: &str, on: bool) -> Self {
        if on { self.query(name, 1) } else { self }
    }

    /// Adds filters, if there are any.
    pub fn filters(self, filters: &Filters) -> Self {
        self.query_opt("filters", filters.to_json())
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        match HeaderValue::from_str(value) {
            Ok(value) => self.headers.push((HeaderName::from_static(name), value)),
            Err(_) => self.bad = Some(Failure::local(format!("invalid value for header {name}: {value:?}"))),
        }
        self
    }

    /// Sets a JSON body.
    pub fn body(mut self, object: &impl Serialize) -> Self {
        match serde_json::to_vec(object) {
            Ok(text) => self.body = full(text),
            Err(error) => self.bad = Some(Failure::local(format!("cannot write the request: {error}"))),
        }
        self.header(header::CONTENT_TYPE.as_str(), "application/json")
    }

    /// Sets a stream as the body, such as an archive.
    pub fn stream(
        mut self,
        media_type: &str,
        bytes: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Self {
        self.body = StreamBody::new(bytes.map(|piece| piece.map(hyper::body::Frame::data))).boxed_unsync();
        self.header(header::CONTENT_TYPE.as_str(), media_type)
    }

    /// Sends the request and waits for the headers of the answer. A status of 400 and above is an error.
    pub async fn send(mut self) -> Result<Response, Failure> {
        let client = self.client;
        if let Some(node) = &client.node {
            client.needs_forwarding()?;
            self = self.header(NODE_HEADER, node);
        }
        if let Some(bad) = self.bad {
            return Err(bad);
        }
        let mut uri = self.path;
        if self.has_query {
            uri.push('?');
            uri.push_str(&self.query);
        }
        let mut request = http::Request::new(self.body);
        *request.method_mut() = self.method;
        *request.uri_mut() =
            uri.parse().map_err(|e| Failure::local(format!("cannot send a request for {uri}: {e}")))?;
        let headers = request.headers_mut();
        let agent = concat!("rnctl/", env!("CARGO_PKG_VERSION"));
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
        headers.insert(header::USER_AGENT, HeaderValue::from_static(agent));
        headers.extend(self.headers);
        let (answer, connection) = self.client.connections.send(request).await?;
        Response::new(answer, connection).checked().await
    }

    /// Sends the request and ignores the body of the answer.
    pub async fn done(self) -> Result<(), Failure> {
        self.send().await?.text().await.map(drop)
    }

    /// Sends the request and parses the answer as JSON.
    pub async fn json<T: DeserializeOwned>(self) -> Result<T, Failure> {
        self.send().await?.json().await
    }

    /// Sends the request and parses the answer as a JSON object, with unknown fields.
    pub async fn object(self) -> Result<Row, Failure> {
        self.send().await?.object().await
    }

    /// Sends the request; the answer is a stream of JSON values, one per line.
    pub async fn lines<T: DeserializeOwned>(self) -> Result<JsonLines<T>, Failure> {
        Ok(self.send().await?.lines())
    }

    /// Sends the request; the answer is a stream of bytes.
    pub async fn bytes(self) -> Result<ByteStream, Failure> {
        Ok(self.send().await?.bytes())
    }

    /// Sends the request; the answer is the output of a program. With a terminal (`tty`) there is only one output stream.
    pub async fn output(self, tty: bool) -> Result<Pieces<impl AsyncRead + Send + Unpin>, Failure> {
        let answer = self.send().await?;
        let host = answer.host().to_owned();
        Ok(Pieces::new(answer.bytes().reader(), tty, host))
    }

    /// Sends the request and upgrades the connection for the streams of a program.
    pub async fn upgrade(self) -> Result<Upgraded, Failure> {
        let request =
            self.header(header::CONNECTION.as_str(), "Upgrade").header(header::UPGRADE.as_str(), "tcp");
        let answer = request.send().await?;
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(Failure::local(format!(
                "the daemon answered {} instead of upgrading the connection",
                answer.status()
            )));
        }
        answer.upgraded().await
    }
}

fn empty() -> Body {
    full(Vec::new())
}

fn full(bytes: Vec<u8>) -> Body {
    Full::new(Bytes::from(bytes)).map_err(|never| match never {}).boxed_unsync()
}
