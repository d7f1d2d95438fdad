//! An accept loop around warp with four features that warp 0.4 lacks: a limit of connections, time limits, a bounded
//! shutdown, and both TLS and plain HTTP on one port.
//!
//! More connections are accepted than clients may keep, so that probes and administrators get one. At that bound the
//! oldest of the [newcomers](newcomers) is closed for the next. When the tasks are asked to stop, the listener
//! closes, connections finish their current request, and those that are still open after the drain time are closed.
//!
//! The first byte of a connection tells whether the client speaks TLS. After the answer 101, a connection continues
//! in its task as a [WebSocket](web_socket), whose route watches its caller's access.
//!
//! Only HTTP/1.1 is supported, because connections with HTTP/2 would need limits of their own.

pub mod arrival;
pub mod newcomers;
pub mod pools;
mod router;
pub mod tls;
pub mod web_socket;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use warp::filters::BoxedFilter;
use warp::reply::Response;

use self::arrival::Watched;
use self::newcomers::Newcomers;
use self::router::Router;
use self::web_socket::Stream;
use super::access::Connection;
use super::{Certificates, Context, Limits};

/// Pause after a failed accept, for example because of too many open files, which does not pass at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Connections beyond the limit, for probes, administrators and refusals: this many, and an eighth of the limit.
const SPARE_CONNECTIONS: usize = 32;

/// Connections of the node's socket. They are apart from the others, so that an administrator always gets one. A
/// command for a batch opens 32.
const SOCKET_CONNECTIONS: usize = 256;

/// The first byte of a connection with TLS: the type of the record with the client's handshake. No HTTP request begins
/// with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Time for the handshake of TLS.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Serves the API until `tasks` are asked to stop. Connections are tasks of the same group: join it to wait for them.
/// `socket`: the node's own, for administrators of its machine.
pub async fn serve(listener: TcpListener, socket: Option<UnixListener>, context: Context, tasks: Tasks) {
    let (limits, client) = (context.limits.clone(), context.client.clone());
    let access = limits.access.clone();
    let certificates = context.certificates.clone();
    tasks.spawn_until_stopped("certificate files", certificates.clone().watch(tasks.clone()));
    let router = Arc::new(Router::new(context, tasks.clone()));
    let server = Arc::new(Server {
        routes: move |connection| router::filter(Arc::clone(&router), connection),
        ended: move |connection: Arc<Connection>| {
            let (client, access) = (client.clone(), access.clone());
            async move { connection.access_ended(&client, &access).await }
        },
        certificates,
        limits,
        tasks,
    });
    let local = async {
        if let Some(socket) = &socket {
            server.accept(socket, SOCKET_CONNECTIONS).await;
        }
    };
    let connections = server.limits.connections;
    tokio::join!(server.accept(&listener, connections + connections / 8 + SPARE_CONNECTIONS), local);
}

/// Everything that connections share. `ended` completes when a connection's caller may not have its answer any more.
struct Server<R, E> {
    routes: R,
    ended: E,
    certificates: Certificates,
    limits: Limits,
    tasks: Tasks,
}

/// A connection from which nothing was read yet.
enum Accepted {
    Tcp(TcpStream),
    Socket(UnixStream),
}

/// A listener for TCP or for the node's socket.
trait Accept {
    async fn next(&self, limits: &Limits) -> io::Result<(Accepted, Connection)>;
}

impl Accept for TcpListener {
    async fn next(&self, limits: &Limits) -> io::Result<(Accepted, Connection)> {
        let (stream, client) = self.accept().await?;
        prepare(&stream, limits.stall);
        let is_local = client.ip().is_loopback() || stream.local_addr().is_ok_and(|own| own.ip() == client.ip());
        Ok((Accepted::Tcp(stream), Connection::from_address(client.ip(), is_local && limits.access.trust_local)))
    }
}

impl Accept for UnixListener {
    async fn next(&self, _: &Limits) -> io::Result<(Accepted, Connection)> {
        let (stream, _) = self.accept().await?;
        let user = stream.peer_cred()?.uid();
        Ok((Accepted::Socket(stream), Connection::from_local_user(user)))
    }
}

impl<R, E, F> Server<R, E>
where
    R: Fn(Arc<Connection>) -> BoxedFilter<(Response,)> + Send + Sync + 'static,
    E: Fn(Arc<Connection>) -> F + Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    async fn accept(self: &Arc<Self>, listener: &impl Accept, connections: usize) {
        let (permits, newcomers) = (Arc::new(Semaphore::new(connections)), Arc::<Newcomers>::default());
        let stopped = self.tasks.token().cancelled();
        let mut stopped = pin!(stopped);
        for number in 0.. {
            let next = async {
                let (accepted, connection) = listener.next(&self.limits).await?;
                io::Result::Ok((accepted, connection, make_room(&permits, &newcomers).await))
            };
            let accepted = tokio::select! {
                () = &mut stopped => return,
                next = next => next,
            };
            match accepted {
                Ok((accepted, connection, permit)) => {
                    let (server, close) = (Arc::clone(self), Arc::<Notify>::default());
                    *connection.newcomer.lock() = Some(newcomers.add(number, Arc::clone(&close)));
                    self.tasks.spawn("api connection", async move {
                        tokio::select! {
                            () = server.serve(accepted, connection) => {}
                            () = close.notified() => {}
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves one connection until it ends, its caller's access ends, or the drain time is over.
    async fn serve(&self, accepted: Accepted, connection: Connection) {
        let opened = tokio::select! {
            opened = tokio::time::timeout(self.limits.header_timeout, self.open(accepted, connection)) => opened,
            () = self.tasks.token().cancelled() => return,
        };
        let (stream, connection) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => {
                tracing::debug!(%error, "cannot open a connection");
                return;
            }
            // The client sent nothing.
            Err(_) => return,
        };
        let (routes, ended) = ((self.routes)(Arc::clone(&connection)), (self.ended)(Arc::clone(&connection)));
        let mut stream = Watched::new(stream);
        let Some(read) = serve_requests(&mut stream, routes, ended, &self.limits, &self.tasks).await else { return };
        match connection.upgrade.take() {
            Some(continuation) => continuation(Box::new(stream), read).await,
            None => drop(self.tasks.token().run_until_cancelled(connection.arrival.await_close(stream)).await),
        }
    }

    /// Waits for the client's first byte, and for its handshake if it speaks TLS.
    async fn open(
        &self,
        accepted: Accepted,
        mut connection: Connection,
    ) -> io::Result<(Box<dyn Stream>, Arc<Connection>)> {
        let stream: Box<dyn Stream> = match accepted {
            Accepted::Socket(stream) => Box::new(stream),
            Accepted::Tcp(stream) => {
                let mut first = [0];
                stream.peek(&mut first).await?;
                connection.is_tls = first == [TLS_HANDSHAKE];
                if connection.is_tls {
                    let stream = tokio::time::timeout(HANDSHAKE_LIMIT, self.certificates.accept(stream)).await??;
                    connection.has_certificate = stream.get_ref().1.peer_certificates().is_some();
                    Box::new(stream)
                } else {
                    Box::new(stream)
                }
            }
        };
        Ok((stream, Arc::new(connection)))
    }
}

/// Waits until another connection may be served.
async fn make_room(permits: &Arc<Semaphore>, newcomers: &Newcomers) -> Option<OwnedSemaphorePermit> {
    while permits.available_permits() == 0
        && let Some(wait) = newcomers.close_oldest()
    {
        let _ = tokio::time::timeout(wait, permits.acquire()).await;
    }
    Arc::clone(permits).acquire_owned().await.ok()
}

/// If every response was sent to its end, returns the bytes that were read beyond the last request.
async fn serve_requests(
    stream: &mut Watched<Box<dyn Stream>>,
    routes: BoxedFilter<(Response,)>,
    access_ended: impl Future<Output = ()>,
    limits: &Limits,
    tasks: &Tasks,
) -> Option<Bytes> {
    let service = TowerToHyperService::new(warp::service(routes));
    let mut connection = builder(limits).serve_connection(TokioIo::new(stream), service);
    let ended = tokio::select! {
        ended = &mut connection => Some(ended),
        () = tasks.token().cancelled() => None,
        () = access_ended => {
            tracing::info!("closed a connection whose caller has no access any more");
            return None;
        }
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            Pin::new(&mut connection).graceful_shutdown();
            tokio::time::timeout(limits.drain, &mut connection).await.unwrap_or(Ok(()))
        }
    };
    let failure = ended.err().inspect(|error| tracing::debug!(%error, "connection failed"));
    // The time limit is that of an idle connection.
    failure.is_none_or(|error| error.is_timeout()).then(|| connection.into_parts().read_buf)
}

/// Lets the kernel close the connection if the client accepts no data for `stall`. Hyper has no time limit for writes,
/// so a client that stops reading an event stream would occupy its place for ever.
fn prepare(stream: &TcpStream, stall: Duration) {
    let stall = u32::try_from(stall.as_millis()).unwrap_or(u32::MAX);
    if let Err(error) = setsockopt(stream, sockopt::TcpUserTimeout, &stall) {
        tracing::debug!(%error, "cannot limit unsent data of a connection");
    }
    // Sends small responses at once instead of waiting for more data.
    let _ = stream.set_nodelay(true);
}

fn builder(limits: &Limits) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(limits.header_timeout).max_buf_size(256 << 10);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Need, transport};
    use crate::{AccessOptions, CertificateFiles};
    use ciro_base::egress::test_server::Authority;
    use ciro_base::{clock, egress};
    use ciro_domain::PeerId;
    use ciro_mesh::Identity;
    use std::fs::{rename, write};
    use std::os::unix::fs::symlink;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use warp::http::HeaderMap;
    use warp::{Filter, Reply};

    /// Starts a server that says whether a request came over TLS.
    async fn start(certificates: Certificates, limits: Limits) -> std::net::SocketAddr {
        start_saying(certificates, limits, |connection| connection.is_tls.to_string()).await
    }

    /// Starts a server whose answers tell something about the connection.
    async fn start_saying(
        certificates: Certificates,
        limits: Limits,
        say: fn(&Connection) -> String,
    ) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes =
            move |connection: Arc<Connection>| warp::any().map(move || say(&connection).into_response()).boxed();
        let tasks = Tasks::new();
        let connections = limits.connections;
        let server = Server { routes, ended: |_| std::future::pending(), certificates, limits, tasks: tasks.clone() };
        tasks.spawn("accept", async move { Arc::new(server).accept(&listener, connections).await });
        address
    }

    /// Certificates of the node with this secret.
    fn certificates(directory: &std::path::Path, secret: u8, files: Option<CertificateFiles>) -> Certificates {
        Certificates::open(files, directory, &Identity::from_secret([secret; 32]), vec![], None).unwrap()
    }

    /// Asks once, on a connection of its own. The client trusts these nodes only.
    async fn get(url: &str, nodes: Vec<PeerId>) -> Result<String, String> {
        get_showing(None, url, nodes).await
    }

    /// As [`get`], with a certificate of the client.
    async fn get_showing(certificate: Option<&str>, url: &str, nodes: Vec<PeerId>) -> Result<String, String> {
        let (builder, shown) = (reqwest::Client::builder().no_proxy(), certificate.map(str::as_bytes));
        let client = egress::trusting_nodes(builder, nodes, shown).unwrap().build().unwrap();
        let answer = client.get(url).send().await.map_err(|error| format!("{error:?}"))?;
        answer.text().await.map_err(|error| format!("{error:?}"))
    }

    #[tokio::test]
    async fn one_port_serves_tls_and_plain_http() {
        let directory = tempfile::tempdir().unwrap();
        let address = start(certificates(directory.path(), 1, None), Limits::default()).await;
        let (node, other) = (Identity::from_secret([1; 32]).id(), Identity::from_secret([2; 32]).id());
        assert_eq!(get(&format!("http://{address}"), vec![node]).await, Ok("false".to_owned()));
        assert_eq!(get(&format!("https://{address}"), vec![node]).await, Ok("true".to_owned()));
        let refused = get(&format!("https://{address}"), vec![other]).await.unwrap_err();
        assert!(refused.contains(&node.to_string()), "the error names the node that answered: {refused}");
    }

    #[tokio::test]
    async fn clients_without_a_certificate_reach_only_probes() {
        let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        let file = directory.path().join("clients.pem");
        std::fs::write(&file, authority.pem()).unwrap();
        let identity = Identity::from_secret([1; 32]);
        let certificates = Certificates::open(None, directory.path(), &identity, vec![], Some(file)).unwrap();
        let address = start_saying(certificates, Limits::default(), |connection| {
            let options = AccessOptions { client_certificates: true, ..AccessOptions::default() };
            let answers = [Need::Open, Need::Token].map(|need| {
                let checked = transport::check(&options, connection, &HeaderMap::new(), need);
                checked.map_or_else(|problem| problem.code.as_str(), |_| "served")
            });
            answers.join(" ")
        })
        .await;
        let ask = async |scheme: &str, certificate: Option<String>| {
            get_showing(certificate.as_deref(), &format!("{scheme}://{address}"), vec![identity.id()]).await
        };
        assert_eq!(ask("https", None).await, Ok("served certificate_required".to_owned()));
        assert_eq!(ask("https", Some(authority.sign_client())).await, Ok("served served".to_owned()));
        assert!(ask("https", Some(Authority::new().sign_client())).await.is_err(), "of another authority");
        assert_eq!(ask("http", None).await, Ok("served served".to_owned()), "plain HTTP of this machine");
    }

    /// Here the operator's files are certificates of two nodes, so that clients can tell them apart. They lie behind a
    /// link to a directory, as orchestrators place them.
    #[tokio::test]
    async fn a_certificate_is_replaced_while_requests_run() {
        let directories = [1, 2, 3].map(|_| tempfile::tempdir().unwrap());
        let [old, new, own] = directories.each_ref().map(|directory| directory.path());
        drop((certificates(old, 1, None), certificates(new, 2, None)));
        let whole = std::fs::read(old.join("tls.crt")).unwrap();
        let (current, draft) = (own.join("current"), own.join("draft"));
        symlink(old, &current).unwrap();
        let files = CertificateFiles { certificate: current.join("tls.crt"), key: current.join("tls.key") };
        let shown = certificates(own, 3, Some(files));
        let url = format!("https://{}", start(shown.clone(), Limits::default()).await);
        let [first, second] = [1, 2].map(|secret| Identity::from_secret([secret; 32]).id());
        let requests = async {
            for _ in 0..50 {
                assert_eq!(get(&url, vec![first, second]).await, Ok("true".to_owned()));
            }
        };
        let steps: [(&str, &dyn Fn(), PeerId); 4] = [
            ("another link", &|| symlink(new, &draft).and_then(|()| rename(&draft, &current)).unwrap(), second),
            ("a key that does not fit", &|| rename(old.join("tls.key"), new.join("tls.key")).unwrap(), second),
            ("half a certificate", &|| write(new.join("tls.crt"), &whole[..whole.len() / 2]).unwrap(), second),
            ("a renamed file", &|| rename(old.join("tls.crt"), new.join("tls.crt")).unwrap(), first),
        ];
        let replacement = async {
            for (what, change, known) in steps {
                change();
                shown.refresh(clock::now());
                assert_eq!(get(&url, vec![known]).await, Ok("true".to_owned()), "after {what}");
            }
        };
        tokio::join!(requests, replacement);
        assert!(get(&url, vec![second]).await.is_err() && shown.warning().is_none());
    }

    async fn ask(listener: std::net::SocketAddr) -> TcpStream {
        let mut stream = TcpStream::connect(listener).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        stream
    }

    #[tokio::test]
    async fn silent_connections_make_room_for_the_next_one() {
        // No connection ends by itself during the test.
        let limits = Limits { connections: 2, header_timeout: Duration::from_secs(600), ..Limits::default() };
        let directory = tempfile::tempdir().unwrap();
        let address = start(certificates(directory.path(), 1, None), limits).await;
        let mut oldest = TcpStream::connect(address).await.unwrap();
        let _second = TcpStream::connect(address).await.unwrap();
        let answer = tokio::time::timeout(Duration::from_secs(60), async { ask(address).await.read_u8().await }).await;
        assert_eq!(answer.expect("the third connection is served").unwrap(), b'H');
        assert!(oldest.read_u8().await.is_err(), "the oldest connection is closed");
    }

    #[tokio::test]
    async fn a_client_that_stops_reading_is_disconnected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (_reader, accepted) = tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        let mut stream = accepted.unwrap().0;
        prepare(&stream, Duration::from_secs(1));
        let start = clock::instant();
        let cut = tokio::time::timeout(Duration::from_secs(30), async {
            while stream.write_all(&[0; 1 << 16]).await.is_ok() {}
        });
        assert!(cut.await.is_ok(), "the connection is still open although nobody reads from it");
        assert!(start.elapsed() >= Duration::from_millis(900), "the connection was closed too early");
    }
}
