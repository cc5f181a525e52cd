//! Turns a request's connection into one to a TCP port of a container.
//!
//! The client's bytes are raw, and the program's are in frames. A manager and `dial-stdio` take the end of the daemon's output for
//! the end of the connection, so a program that closes only its own direction needs a frame to say that. A reset does too.

use std::os::fd::AsRawFd;

use axum::{body::Body, extract::State};
use docker_api::container::frames::{self, Output};
use futures::{FutureExt, future::BoxFuture};
use http::Request;
use nix::sys::socket::{Shutdown, shutdown};
use node::{containers::Until, engine::Engine};
use proto::{error::ApiError, model::Port};
use tokio::{
    io::{self, AsyncReadExt, AsyncWriteExt},
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
};

use super::{
    Answer,
    request::{Key, Params},
    respond::done,
    upgrade::{CHUNK, Connection, Reader, Writer},
};

/// `POST /rn/containers/{id}/forward`.
pub async fn connect(
    State(engine): State<Engine>,
    Key(key): Key,
    query: Params,
    mut request: Request<Body>,
) -> Answer {
    let port = query.number::<Port>("port")?;
    let port = port.ok_or_else(|| ApiError::invalid("the parameter port is missing"))?;
    let id = engine.containers().resolve(&key)?;
    if query.flag("check") {
        engine.check_listens(&id, port)?;
        return done();
    }
    let connection = Connection::upgrading(&mut request)?;
    let ended = engine.containers().ending(&id, Until::NotRunning)?.map(drop).boxed();
    let program = engine.connect_to(&id, port).await?;
    connection.stream(frames::MULTIPLEXED, move |reader, writer, gone| async move {
        tokio::select! {
            // Disconnects are normal.
            _ = serve(program, ended, reader, writer) => {}
            () = gone => {}
        }
    })
}

async fn serve(
    program: TcpStream,
    ended: BoxFuture<'static, ()>,
    mut reader: Reader,
    mut writer: Writer,
) -> io::Result<()> {
    if let Err(error) = relay(program, ended, &mut reader, &mut writer).await {
        send(&mut writer, Output::Failure, error.to_string().as_bytes()).await?;
    }
    writer.shutdown().await?;
    // Closing a socket with unread input would discard the output that is still on its way.
    io::copy(&mut reader, &mut io::sink()).await.map(drop)
}

/// Returns when both directions have ended. `ended` is the end of the container.
async fn relay(
    mut program: TcpStream,
    ended: BoxFuture<'static, ()>,
    reader: &mut Reader,
    writer: &mut Writer,
) -> io::Result<()> {
    let socket = program.as_raw_fd();
    let (from_program, to_program) = program.split();
    let ended = ended.shared();
    let input = async {
        let sent = tokio::select! {
            sent = send_input(reader, to_program) => sent,
            () = ended.clone() => Ok(()),
        };
        // A program that takes no more input may have answered, so this error waits for the output.
        Ok(sent)
    };
    let end_output = async {
        ended.clone().await;
        // The container may lose its address before its last packet is sent. What has arrived can still be read.
        let _ = shutdown(socket, Shutdown::Read);
        std::future::pending::<!>().await
    };
    tokio::select! {
        both = async { tokio::try_join!(input, send_output(from_program, writer)) } => both?.0,
        never = end_output => never,
    }
}

async fn send_input(reader: &mut Reader, mut program: WriteHalf<'_>) -> io::Result<()> {
    let copied = io::copy(reader, &mut program).await;
    // If the program has closed the connection already, there is nothing to tell it.
    let _ = program.shutdown().await;
    copied.map(drop)
}

async fn send_output(mut program: ReadHalf<'_>, writer: &mut Writer) -> io::Result<()> {
    let mut data = Vec::with_capacity(CHUNK);
    while program.read_buf(&mut data).await? > 0 {
        send(writer, Output::Stdout, &data).await?;
        data.clear();
    }
    send(writer, Output::Stderr, b"closed").await
}

async fn send(writer: &mut Writer, output: Output, data: &[u8]) -> io::Result<()> {
    writer.write_all(&frames::frame(output, data)).await?;
    writer.flush().await
}
