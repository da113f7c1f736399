//! A connection that speaks MySQL's text protocol. `mysql_common` provides the packets and the authentication methods.
//! The full drivers built on it are not used, because they do not accept a custom certificate verifier.

use std::sync::Arc;

use bytes::BytesMut;
use futures::FutureExt as _;
use mysql_common::auth::plugins::{AuthProc, ChallengeResponsePlugin as _, Context};
use mysql_common::constants::CapabilityFlags as Flags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::{AuthPlugin, AuthSwitchRequest, HandshakePacket, HandshakeResponse, SslRequest};
use mysql_common::proto::MySerialize;
use mysql_common::proto::codec::PacketCodec;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use super::server::{Address, Server};
use crate::Error;
use crate::error::format_with_sources;

/// The protocol's maximum packet size.
const MAX_PACKET: u32 = 1 << 30;
const COM_QUERY: u8 = 3;
const UTF8MB4: u8 = 45;
/// The first byte of each kind of packet.
const OK: u8 = 0;
const MORE_DATA: u8 = 1;
const NULL: u8 = 0xfb;
const EOF: u8 = 0xfe;
const ERROR: u8 = 0xff;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The cells of a row of a result.
pub(crate) struct Row<'a>(Vec<Option<&'a [u8]>>);

impl<'a> Row<'a> {
    fn parse(packet: &'a [u8]) -> Result<Self, Error> {
        let (mut rest, mut cells) = (ParseBuf(packet), Vec::new());
        while let Some(first) = rest.0.first() {
            cells.push(if *first == NULL {
                rest.skip(1);
                None
            } else {
                Some(rest.checked_eat_lenenc_str().ok_or_else(malformed_packet)?)
            });
        }
        Ok(Self(cells))
    }

    pub(super) fn optional_text(&self, column: usize) -> Result<Option<&'a str>, Error> {
        let cell = self.0.get(column).ok_or_else(malformed_packet)?;
        cell.map(str::from_utf8)
            .transpose()
            .map_err(|_| malformed_packet())
    }

    pub(super) fn optional_integer(&self, column: usize) -> Result<Option<i64>, Error> {
        let text = self.optional_text(column)?;
        text.map(str::parse).transpose().map_err(|_| malformed_packet())
    }

    pub(super) fn text(&self, column: usize) -> Result<&'a str, Error> {
        self.optional_text(column)?.ok_or_else(malformed_packet)
    }

    pub(super) fn integer(&self, column: usize) -> Result<i64, Error> {
        self.optional_integer(column)?.ok_or_else(malformed_packet)
    }
}

pub(super) struct Connection {
    socket: Box<dyn Socket>,
    codec: PacketCodec,
    input: BytesMut,
    /// The packet that was read last; never empty after that.
    packet: Vec<u8>,
    /// Whether part of a response is still unread.
    pub(super) is_busy: bool,
    /// The code of the last error that the server sent.
    pub(super) last_error: u16,
    pub(super) is_mariadb: bool,
}

fn malformed_packet() -> Error {
    Error::Unavailable("it sent a malformed MySQL packet".into())
}

fn connection_error(error: impl std::error::Error) -> Error {
    Error::Unavailable(format_with_sources(&error))
}

impl Connection {
    pub(super) async fn open(server: &Server, tls: Option<&Arc<ClientConfig>>) -> Result<Self, Error> {
        let (socket, host): (Box<dyn Socket>, _) = match &server.address {
            Address::Tcp(host, port) => {
                let socket = TcpStream::connect((host.as_str(), *port))
                    .await
                    .map_err(connection_error)?;
                socket.set_nodelay(true).map_err(connection_error)?;
                (Box::new(socket), host.as_str())
            }
            Address::Unix(path) => (
                Box::new(UnixStream::connect(path).await.map_err(connection_error)?),
                "localhost",
            ),
        };
        let mut connection = Self {
            socket,
            codec: PacketCodec::default(),
            input: BytesMut::new(),
            packet: Vec::new(),
            is_busy: false,
            last_error: 0,
            is_mariadb: false,
        };
        connection.read().await?;
        connection.codec.max_allowed_packet = MAX_PACKET as usize;
        let greeting = std::mem::take(&mut connection.packet);
        let greeting: HandshakePacket<'_> = ParseBuf(&greeting).parse(()).map_err(|_| malformed_packet())?;
        connection.is_mariadb = greeting.server_version_str().contains("MariaDB");
        let mut flags = Flags::CLIENT_LONG_PASSWORD
            | Flags::CLIENT_PROTOCOL_41
            | Flags::CLIENT_TRANSACTIONS
            | Flags::CLIENT_SECURE_CONNECTION
            | Flags::CLIENT_CONNECT_WITH_DB
            | Flags::CLIENT_PLUGIN_AUTH
            | (Flags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA & greeting.capabilities());
        match tls {
            Some(tls) if greeting.capabilities().contains(Flags::CLIENT_SSL) => {
                flags |= Flags::CLIENT_SSL;
                connection
                    .write(&serialize_packet(&SslRequest::new(flags, MAX_PACKET, UTF8MB4)))
                    .await?;
                // Discard buffered plaintext, so that it is not mistaken for data received over TLS.
                connection.input.clear();
                let name = host.to_owned().try_into().map_err(connection_error)?;
                let secured = tokio_rustls::TlsConnector::from(tls.clone()).connect(name, connection.socket);
                connection.socket = Box::new(secured.await.map_err(connection_error)?);
            }
            Some(_) if !server.is_tls_optional => {
                return Err(Error::Config("the MySQL server does not offer TLS".into()));
            }
            Some(_) | None => {}
        }
        connection.log_in(server, &greeting, flags).await?;
        Ok(connection)
    }

    async fn log_in(
        &mut self,
        server: &Server,
        greeting: &HandshakePacket<'_>,
        flags: Flags,
    ) -> Result<(), Error> {
        let login_error =
            |error: &dyn std::error::Error| Error::Config(format!("cannot log in to MySQL: {error}"));
        let start_auth = |plugin: &AuthPlugin<'_>, login: &Login<'_>| {
            let is_weak = *plugin == AuthPlugin::MysqlOldPassword
                || (*plugin == AuthPlugin::MysqlClearPassword && !server.allows_cleartext_password);
            if is_weak {
                return Err(Error::Config(format!(
                    "MySQL asks for the authentication method {}, which exposes the password",
                    String::from_utf8_lossy(plugin.as_bytes())
                )));
            }
            let mut method = AuthProc::init(plugin).map_err(|error| login_error(&error))?;
            let response = method
                .run(login, &login.nonce)
                .map_err(|error| login_error(&error))?;
            Ok((method, response))
        };
        let mut login = Login {
            server,
            nonce: greeting.nonce(),
            has_tls: flags.contains(Flags::CLIENT_SSL),
        };
        // The server requests an auth switch if the account uses another plugin.
        let plugin = greeting
            .auth_plugin()
            .filter(|it| *it == AuthPlugin::CachingSha2Password);
        let plugin = plugin.unwrap_or(AuthPlugin::MysqlNativePassword);
        let (mut method, mut response) = start_auth(&plugin, &login)?;
        let (user, database) = (Some(server.user.as_bytes()), Some(server.database.as_bytes()));
        let first = HandshakeResponse::new(
            response.data(),
            (8, 0, 0),
            user,
            database,
            Some(plugin),
            flags,
            None,
            MAX_PACKET,
        );
        self.write(&serialize_packet(&first)).await?;
        loop {
            match self.read().await? {
                OK => return Ok(()),
                EOF => {
                    let switch: AuthSwitchRequest<'_> =
                        ParseBuf(&self.packet).parse(()).map_err(|_| malformed_packet())?;
                    login.nonce = switch.plugin_data().to_vec();
                    (method, response) = start_auth(&switch.auth_plugin(), &login)?;
                }
                MORE_DATA => {
                    response = method
                        .run(&login, &self.packet[1..])
                        .map_err(|error| login_error(&error))?
                }
                _ => return Err(malformed_packet()),
            }
            if let Some(data) = response.data() {
                self.write(data).await?;
            }
        }
    }

    /// Whether the connection can take a statement. Unsolicited data means that the server is closing it.
    pub(super) fn is_idle(&mut self) -> bool {
        !self.is_busy && self.socket.read_u8().now_or_never().is_none()
    }

    /// Sends a statement, and returns the number of rows that it changed. [`Self::next_row`] returns the selected rows.
    pub(super) async fn send_statement(&mut self, statement: &str) -> Result<u64, Error> {
        while self.next_row().await?.is_some() {}
        (self.is_busy, self.last_error) = (true, 0);
        self.codec.reset_seq_id();
        self.write(&[&[COM_QUERY], statement.as_bytes()].concat()).await?;
        if self.read().await? == OK {
            self.is_busy = false;
            return ParseBuf(&self.packet[1..])
                .checked_eat_lenenc_int()
                .ok_or_else(malformed_packet);
        }
        // Skip the column definitions.
        while self.read().await? != EOF {}
        Ok(0)
    }

    pub(super) async fn next_row(&mut self) -> Result<Option<Row<'_>>, Error> {
        // A row also starts with the `EOF` byte if its first cell is 16 MiB or longer, so check the packet length.
        if self.is_busy && self.read().await? == EOF && self.packet.len() < 9 {
            self.is_busy = false;
        }
        self.is_busy.then(|| Row::parse(&self.packet)).transpose()
    }

    /// Discards the rest of a result, reading about `bytes` at most. Returns `false` if the result was longer, in
    /// which case the connection cannot be used again.
    pub(super) async fn drain_result(&mut self, mut bytes: usize) -> Result<bool, Error> {
        while bytes > 0 && self.next_row().await?.is_some() {
            bytes = bytes.saturating_sub(self.packet.len());
        }
        Ok(!self.is_busy)
    }

    async fn write(&mut self, mut payload: &[u8]) -> Result<(), Error> {
        let mut output = BytesMut::new();
        self.codec
            .encode(&mut payload, &mut output)
            .map_err(connection_error)?;
        self.socket.write_all(&output).await.map_err(connection_error)?;
        self.socket.flush().await.map_err(connection_error)
    }

    /// Reads a packet, and returns its first byte.
    async fn read(&mut self) -> Result<u8, Error> {
        self.packet.clear();
        while !self
            .codec
            .decode(&mut self.input, &mut self.packet)
            .map_err(connection_error)?
        {
            self.input.reserve(16 << 10);
            if self
                .socket
                .read_buf(&mut self.input)
                .await
                .map_err(connection_error)?
                == 0
            {
                return Err(Error::Unavailable("the server closed the connection".into()));
            }
        }
        match &self.packet[..] {
            [ERROR, low, high, rest @ ..] => {
                (self.is_busy, self.last_error) = (false, u16::from_le_bytes([*low, *high]));
                let message = rest.strip_prefix(b"#").and_then(|rest| rest.get(5..));
                Err(server_error(
                    self.last_error,
                    &String::from_utf8_lossy(message.unwrap_or(rest)),
                ))
            }
            [first, ..] => Ok(*first),
            [] => Err(malformed_packet()),
        }
    }
}

fn server_error(number: u16, message: &str) -> Error {
    match number {
        // A read-only table, server or transaction.
        1036 | 1290 | 1792 | 1836 => Error::ReadOnly,
        // A refused login or privilege, an unknown database, a bad system variable, or a server that needs TLS.
        1044 | 1045 | 1049 | 1130 | 1142 | 1193 | 1227..=1232 | 1238 | 1698 | 3159 => {
            Error::Config(format!("MySQL error: {message}"))
        }
        // Cut off the part of a syntax error that quotes the statement, because it may contain object data.
        _ => Error::Unavailable(message.split(" near '").next().unwrap_or_default().to_owned()),
    }
}

fn serialize_packet(packet: &impl MySerialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.serialize(&mut bytes);
    bytes
}

struct Login<'a> {
    server: &'a Server,
    nonce: Vec<u8>,
    has_tls: bool,
}

impl Context for &Login<'_> {
    fn pass(&self) -> &[u8] {
        self.server.password.as_bytes()
    }

    fn is_ipc_transport(&self) -> bool {
        matches!(self.server.address, Address::Unix(_))
    }

    fn is_tls_transport(&self) -> bool {
        self.has_tls
    }

    fn scramble(&self) -> &[u8] {
        &self.nonce
    }

    fn server_key_pem(&self) -> Option<&[u8]> {
        None
    }
}
