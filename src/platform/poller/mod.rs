//! Client sockets, and the [`Poller`] that reports when they are readable or writable.
//!
//! An instance may have 100,000 clients that wait for days. tokio keeps 256 bytes per socket, reads
//! none before the kernel has reported it ready, and deregisters each with a separate system call.
//! On Linux these sockets therefore use a separate epoll instance, which tokio watches as one
//! descriptor. Other systems use tokio's sockets behind the same interface.

#[cfg(target_os = "linux")]
mod epoll;
#[cfg(test)]
pub(crate) mod tests;

#[cfg(target_os = "linux")]
pub(crate) use epoll::{ClientListener, ClientSocket, Poller};
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::{ClientListener, ClientSocket, Poller};

#[cfg(not(target_os = "linux"))]
mod portable {
    //! The sockets of clients as tokio has them. `epoll.rs` says what each function means.

    use std::{
        future::pending,
        io,
        net::SocketAddr,
        task::{Context, Poll},
    };

    use socket2::SockRef;
    use tokio::{
        io::Interest,
        net::{TcpListener, TcpStream},
    };

    #[derive(Debug)]
    pub(crate) struct Poller;

    impl Poller {
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        pub(crate) fn listen(&self, listener: TcpListener) -> io::Result<ClientListener> {
            Ok(ClientListener(listener))
        }

        pub(crate) async fn run(self) -> io::Error {
            pending().await
        }
    }

    #[derive(Debug)]
    pub(crate) struct ClientListener(TcpListener);

    impl ClientListener {
        pub(crate) async fn accept(&self) -> io::Result<(ClientSocket, SocketAddr)> {
            let (stream, peer) = self.0.accept().await?;
            Ok((ClientSocket(stream), peer))
        }
    }

    #[derive(Debug)]
    pub(crate) struct ClientSocket(TcpStream);

    impl ClientSocket {
        pub(crate) fn socket(&self) -> SockRef<'_> {
            SockRef::from(&self.0)
        }

        /// Urgent data is not reported here, and Windows rearms only after a read that would block.
        pub(crate) fn short_read_empties(&self) -> bool {
            false
        }

        pub(crate) fn try_io<T>(
            &self,
            interest: Interest,
            call: impl FnOnce() -> io::Result<T>,
        ) -> io::Result<T> {
            self.0.try_io(interest, call)
        }

        pub(crate) fn poll_ready(
            &self,
            interest: Interest,
            context: &mut Context<'_>,
        ) -> Poll<io::Result<()>> {
            match interest.is_readable() {
                true => self.0.poll_read_ready(context),
                false => self.0.poll_write_ready(context),
            }
        }

        pub(crate) async fn failed(&self) {
            drop(self.0.ready(Interest::ERROR).await);
        }
    }
}
