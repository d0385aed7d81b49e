//! As much of a browser as signing in needs, and raw connections with its cookies.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use selvedge_e2e::DEADLINE;
use selvedge_proto::browser_grant::{Key, Unverified};
use selvedge_proto::control::BrowserGrant;
use tokio::runtime::Runtime;

use super::{APP, Front, START};

/// A user with an HTTP/2 client.
pub struct Visitor {
    user: &'static str,
    pub runtime: Runtime,
    client: reqwest::Client,
    /// By host, or a dot and the domain, and name. A space and the path follow the name, unless the path is `/`.
    pub cookies: BTreeMap<(String, String), String>,
    /// The keys of `cookies`, in the order in which they were first set. Browsers send them in that order.
    order: Vec<(String, String)>,
    /// Every URL that was opened.
    pub visited: Vec<String>,
    /// Keeps the identity provider from asking for the password again, but not from saying when it last did.
    pub ignores_prompt: bool,
}

/// A response.
#[derive(Debug)]
pub struct Page {
    pub url: String,
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl Page {
    /// The first text that is between two others.
    pub fn between(&self, before: &str, after: &str) -> Option<&str> {
        Some(self.text.split_once(before)?.1.split_once(after)?.0)
    }
}

impl Visitor {
    pub fn new(user: &'static str) -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let mut client = reqwest::Client::builder().tls_danger_accept_invalid_certs(true).no_proxy();
        for name in [START, APP, "chat.portal.test", "chat.apps.portal.test", "nothing.portal.test"] {
            client = client.resolve(name, ([127, 0, 0, 1], 0).into());
        }
        let client = client.redirect(reqwest::redirect::Policy::none()).read_timeout(10 * DEADLINE).build();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let (cookies, order, visited, ignores_prompt) = Default::default();
        Self {
            user,
            runtime: runtime.expect("a runtime"),
            client: client.expect("a client"),
            cookies,
            order,
            visited,
            ignores_prompt,
        }
    }

    /// Opens a page: follows redirects, and fills in the identity provider's forms.
    pub fn open(&mut self, url: &str) -> Page {
        let page = self.fetch(self.navigation(url));
        self.finish(page)
    }

    /// Goes on from a response in the same way.
    pub fn finish(&mut self, mut page: Page) -> Page {
        for _ in 0..30 {
            let Some(next) = self.redirected(&page).or_else(|| self.filled_in(&page)) else { return page };
            page = self.fetch(next);
        }
        panic!("too many redirects: {:#?}", self.visited);
    }

    pub fn navigation(&self, url: &str) -> RequestBuilder {
        self.request(Method::GET, url).header("accept", "text/html")
    }

    /// The request that follows a redirect.
    pub fn redirected(&self, page: &Page) -> Option<RequestBuilder> {
        let location = page.headers.get("location")?.to_str().expect("text");
        let next = Url::parse(&page.url).and_then(|url| url.join(location)).expect("a URL");
        let prompt = if self.ignores_prompt { "max_age=3600" } else { "max_age=0&prompt=login" };
        Some(self.navigation(&next.as_str().replace("max_age=0&prompt=login", prompt)))
    }

    /// The request that sends a form of an identity provider.
    pub fn filled_in(&self, page: &Page) -> Option<RequestBuilder> {
        if page.url.contains("/interaction/") {
            let prompt = if page.text.contains(r#"value="consent""#) { "consent" } else { "login" };
            Some(self.form(&page.url, format!("prompt={prompt}&login=id-{}&password=secret", self.user)))
        } else if let Some(response) = page.between(r#"name="SAMLResponse" value=""#, "\"") {
            let relay_state = page.between(r#"name="RelayState" value=""#, "\"").unwrap_or_default();
            Some(self.form(
                page.between("action=\"", "\"")?,
                format!("RelayState={relay_state}&SAMLResponse={}", response.replace('+', "%2B")),
            ))
        } else {
            let is_form = page.url.contains("/sso?") && page.text.contains(r#"name="login""#);
            is_form.then(|| self.navigation(&format!("{}&login=id-{}", page.url, self.user)))
        }
    }

    pub fn form(&self, url: &str, fields: String) -> RequestBuilder {
        let request = self.request(Method::POST, url).header("accept", "text/html");
        request.header("content-type", "application/x-www-form-urlencoded").body(fields)
    }

    /// A request with this visitor's cookies.
    pub fn request(&self, method: Method, url: &str) -> RequestBuilder {
        let url = Url::parse(url).expect("a URL");
        let cookies = self.cookies_at(url.host_str().expect("a host"), url.path());
        self.client.request(method, url).header("cookie", cookies)
    }

    pub fn get(&mut self, url: &str) -> Page {
        self.fetch(self.request(Method::GET, url))
    }

    /// Sends one request, and keeps the cookies of its response.
    pub fn fetch(&mut self, request: RequestBuilder) -> Page {
        let response = self.runtime.block_on(async { request.send().await }).expect("a response");
        let (url, status, headers) = (response.url().clone(), response.status().as_u16(), response.headers().clone());
        for cookie in headers.get_all("set-cookie") {
            self.store(url.host_str().expect("a host"), cookie.to_str().expect("text"));
        }
        self.visited.push(url.to_string());
        Page { url: url.to_string(), status, headers, text: self.runtime.block_on(response.text()).expect("a body") }
    }

    /// Makes the cookies for a host name from those for the start page, as any user could.
    pub fn sign_own_grant(&mut self, hostname: &str) {
        let name = |host: &str, which: &str| (host.to_owned(), format!("__Host-selvedge-{which}"));
        let [secret, grant] = ["secret", "grant"]
            .map(|which| URL_SAFE_NO_PAD.decode(&self.cookies[&name(START, which)]).expect("base64"));
        let grant =
            BrowserGrant { hostname: hostname.to_owned(), ..Unverified::decode(&grant).expect("a grant").grant };
        let grant = Key::of(secret.first_chunk().expect("a key")).sign(&grant);
        self.cookies.extend(
            [("secret", secret), ("grant", grant)]
                .map(|(which, bytes)| (name(hostname, which), URL_SAFE_NO_PAD.encode(bytes))),
        );
    }

    pub fn cookies_for(&self, hostname: &str) -> String {
        self.cookies_at(hostname, "/")
    }

    fn cookies_at(&self, hostname: &str, path: &str) -> String {
        let matches = |host: &str| host == hostname || host.starts_with('.') && hostname.ends_with(host);
        let mut own: Vec<_> = self.cookies.iter().filter(|((host, _), _)| matches(host)).collect();
        own.sort_by_key(|(key, _)| self.order.iter().position(|known| known == *key));
        let sent = own.into_iter().filter_map(|((_, name), value)| {
            let (name, within) = name.split_once(' ').unwrap_or((name, "/"));
            path.starts_with(within).then(|| format!("{name}={value}"))
        });
        sent.collect::<Vec<_>>().join("; ")
    }

    fn store(&mut self, hostname: &str, cookie: &str) {
        let (name, value) = cookie.split(';').next().and_then(|pair| pair.split_once('=')).expect("a name and a value");
        let path = cookie.split("; ").find_map(|part| part.strip_prefix("Path=").or(part.strip_prefix("path=")));
        let name = path.filter(|path| *path != "/").map_or(name.to_owned(), |path| format!("{name} {path}"));
        let domain = cookie.split("; ").find_map(|part| part.strip_prefix("Domain="));
        let key = (domain.map_or(hostname.to_owned(), |domain| format!(".{domain}")), name);
        if value.is_empty() {
            self.cookies.remove(&key);
        } else if self.cookies.insert(key.clone(), value.to_owned()).is_none() {
            self.order.push(key);
        }
    }

    /// Sends bytes to the application's host name, with `COOKIE` replaced by a header with this visitor's cookies and `HOST`
    /// by a `Host` header.
    pub(super) fn raw(&self, front: &Front, request: &str) -> Tls {
        let mut stream = connect(front.listen, APP, &front.shop.deployment.path("public.crt")).expect("a connection");
        let request = request.replace("HOST", &format!("Host: {APP}"));
        stream
            .write_all(request.replace("COOKIE", &format!("Cookie: {}", self.cookies_for(APP))).as_bytes())
            .expect("it is sent");
        stream
    }
}

pub type Tls = StreamOwned<ClientConnection, TcpStream>;

/// Connects to a server whose certificate is from the authority in a file.
pub fn connect(address: SocketAddr, name: &'static str, authority: &Path) -> std::io::Result<Tls> {
    connect_for(address, name, authority, Vec::new())
}

/// The same, offering these protocols.
pub fn connect_for(
    address: SocketAddr,
    name: &'static str,
    authority: &Path,
    protocols: Vec<Vec<u8>>,
) -> std::io::Result<Tls> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority).expect("a certificate")).expect("an authority");
    let mut config = ClientConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = protocols;
    let mut connection = ClientConnection::new(Arc::new(config), name.try_into().expect("a name")).expect("TLS");
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(DEADLINE))?;
    connection.complete_io(&mut socket)?;
    Ok(StreamOwned::new(connection, socket))
}

/// Reads until some text has arrived.
pub fn read_until(stream: &mut Tls, end: &str) -> String {
    let (mut read, mut byte) = (Vec::new(), [0]);
    while !read.ends_with(end.as_bytes()) {
        stream.read_exact(&mut byte).unwrap_or_else(|error| panic!("{error} after {}", String::from_utf8_lossy(&read)));
        read.extend(byte);
    }
    String::from_utf8_lossy(&read).into_owned()
}

/// Reads until the portal has closed the connection.
pub fn rest(mut stream: Tls) -> String {
    let mut read = Vec::new();
    let error = stream.read_to_end(&mut read).err();
    assert!(error.is_none_or(|error| error.kind() != std::io::ErrorKind::WouldBlock), "the connection stays open");
    String::from_utf8_lossy(&read).into_owned()
}
