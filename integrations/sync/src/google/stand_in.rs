//! A stand-in for Google's token endpoint and Directory API.
//!
//! **Source**: the discovery document `admin:directory_v1`, revision 20261104, and the API's page on limits and quotas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Settings;

/// Google may return fewer items than `maxResults`.
const PAGE_ITEMS: usize = 2;
const TOKEN: &str = "ya29.stand-in";

pub(crate) type Reply = (StatusCode, Json<Value>);
/// Resources by the path of their list, such as `groups/ID/members`.
pub(crate) type Lists = BTreeMap<String, Vec<Value>>;
type Hook = Box<dyn FnMut(&str, &mut Lists) -> Option<Reply> + Send>;
type Parameters = BTreeMap<String, String>;

pub(crate) struct StandIn {
    pub workspace: Arc<Mutex<Workspace>>,
    dir: tempfile::TempDir,
    url: String,
}

pub(crate) struct Workspace {
    pub lists: Lists,
    pub delegated_scopes: Vec<String>,
    public_key: Vec<u8>,
    hook: Option<Hook>,
}

impl StandIn {
    pub async fn start(lists: Lists) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let private_key = pem::encode(&pem::Pem::new("PRIVATE KEY", pair.as_der().unwrap().as_ref().to_vec()));
        let key = json!({
            "type": "service_account", "client_email": "sync@project.iam.gserviceaccount.com", "client_id": "1",
            "private_key_id": "1", "private_key": private_key, "token_uri": format!("{url}/token"),
        });
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("key.json"), key.to_string()).unwrap();
        let scope = |name: &str| format!("https://www.googleapis.com/auth/admin.directory.{name}.readonly");
        let workspace = Arc::new(Mutex::new(Workspace {
            lists,
            delegated_scopes: vec![scope("user"), scope("group")],
            public_key: pair.public_key().as_ref().to_vec(),
            hook: None,
        }));
        let routes = Router::new().route("/token", post(token)).route("/admin/directory/v1/{*path}", get(list));
        let routes: Router = routes.with_state(workspace.clone());
        selvedge_proto::spawn(async move { axum::serve(listener, routes).await });
        Self { workspace, dir, url }
    }

    pub fn settings(&self, more: &str) -> Settings {
        let text = format!("key_file = 'key.json'\nadmin = 'admin@a.test'\napi_url = '{}'\n{more}", self.url);
        let mut settings: Settings = toml::from_str(&text).unwrap();
        settings.validate(self.dir.path()).unwrap();
        settings
    }

    /// Calls `hook` with `PATH@OFFSET` before each page. It can change the lists or replace the reply.
    pub fn intercept(&self, hook: impl FnMut(&str, &mut Lists) -> Option<Reply> + Send + 'static) {
        self.workspace.lock().hook = Some(Box::new(hook));
    }
}

pub(crate) fn reply(status: u16, body: Value) -> Reply {
    (StatusCode::from_u16(status).unwrap(), Json(body))
}

pub(crate) fn error(status: u16, reason: &str) -> Reply {
    let errors = json!([{"domain": "global", "reason": reason, "message": reason}]);
    reply(status, json!({"error": {"code": status, "message": reason, "errors": errors}}))
}

async fn token(State(workspace): State<Arc<Mutex<Workspace>>>, Form(form): Form<Parameters>) -> Reply {
    let workspace = workspace.lock();
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).unwrap();
    let (message, signature) = form["assertion"].rsplit_once('.').unwrap();
    let claims: Value = serde_json::from_slice(&decode(message.split_once('.').unwrap().1)).unwrap();
    let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &workspace.public_key);
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let is_valid = form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        && key.verify(message.as_bytes(), &decode(signature)).is_ok()
        && claims["aud"] == "https://oauth2.googleapis.com/token"
        && claims["sub"] == "admin@a.test"
        && (now_s..=now_s + 3600).contains(&claims["exp"].as_u64().unwrap());
    if !is_valid {
        return reply(400, json!({"error": "invalid_grant", "error_description": "Invalid JWT"}));
    }
    if claims["scope"] != workspace.delegated_scopes.join(" ") {
        return reply(401, json!({"error": "unauthorized_client"}));
    }
    reply(200, json!({"access_token": TOKEN, "token_type": "Bearer", "expires_in": 3600}))
}

async fn list(
    State(workspace): State<Arc<Mutex<Workspace>>>,
    Path(path): Path<String>,
    Query(query): Query<Parameters>,
    headers: HeaderMap,
) -> Reply {
    if headers["authorization"] != format!("Bearer {TOKEN}") {
        return error(401, "authError");
    }
    let collection = path.rsplit('/').next().unwrap();
    let results_max = if collection == "users" { 500 } else { 200 };
    let is_valid = query.iter().all(|(name, value)| match name.as_str() {
        "maxResults" => (1..=results_max).contains(&value.parse::<u32>().unwrap()),
        "projection" => collection == "users" && matches!(value.as_str(), "basic" | "custom" | "full"),
        name => matches!(name, "customer" | "fields" | "pageToken"),
    });
    if !is_valid || query.contains_key("customer") == (collection == "members") {
        return error(400, "badRequest");
    }
    let offset: usize = query.get("pageToken").map_or(0, |token| token.strip_prefix("+/=").unwrap().parse().unwrap());
    let mut workspace = workspace.lock();
    let Workspace { lists, hook, .. } = &mut *workspace;
    if let Some(hook) = hook
        && let Some(reply) = hook(&format!("{path}@{offset}"), lists)
    {
        return reply;
    }
    let Some(all) = lists.get(&path) else { return error(404, "notFound") };
    let items: Vec<Value> = all.iter().skip(offset).take(PAGE_ITEMS).map(|item| partial(item, &query)).collect();
    let mut page = json!({"kind": format!("admin#directory#{collection}")});
    if !items.is_empty() {
        page[collection] = items.into();
    }
    if offset + PAGE_ITEMS < all.len() {
        page["nextPageToken"] = format!("+/={}", offset + PAGE_ITEMS).into();
    }
    reply(200, partial(&page, &query))
}

/// Keeps only what `fields` and `projection` request.
fn partial(resource: &Value, query: &Parameters) -> Value {
    let mut fields = resource.as_object().unwrap().clone();
    fields.retain(|name, _| query["fields"].split([',', '(', ')']).any(|field| field == name.as_str()));
    fields.retain(|name, _| name != "customSchemas" || query["projection"] == "full");
    fields.into()
}
