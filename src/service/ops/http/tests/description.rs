//! The OpenAPI description against its golden file, the router and real responses.

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Value, json};

use super::*;
use crate::ops::api::{Account, LastSent, Run, Side};

const PATH: &str = "/api/v1/openapi.json";
const TOKEN: &str = "authorization: Bearer secret\r\n";

pub(super) struct Reply {
    pub(super) status: String,
    head: String,
    pub(super) body: String,
}

/// Sends a request with a JSON body.
pub(super) async fn send(
    bench: &Bench,
    method: &str,
    target: &str,
    headers: &str,
    body: &str,
) -> Reply {
    let request = format!(
        "{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = bench.connect().await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut bytes = Vec::new();
    // A backup is long and binary; its start is enough.
    let mut stream = stream.take(1024 * 1024);
    drop(time::timeout(Duration::from_secs(10), stream.read_to_end(&mut bytes)).await.unwrap());
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Reply { status: head[9..12].to_owned(), head: head.to_owned(), body: body.to_owned() }
}

async fn start() -> (Bench, Value) {
    let bench = Bench::start(HttpOptions::default());
    let document = serde_json::from_str(&send(&bench, "GET", PATH, "", "").await.body).unwrap();
    (bench, document)
}

/// Returns the method, path and description of every operation.
fn operations(document: &Value) -> Vec<(String, &str, &Value)> {
    let mut all = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            all.push((method.to_uppercase(), path.as_str(), operation));
        }
    }
    all
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Checks a value against a schema, and returns the keys of the value that the schema describes.
fn matches(document: &Value, schema: &Value, value: &Value) -> Result<BTreeSet<String>, String> {
    if let Some(target) = schema["$ref"].as_str() {
        return matches(document, document.pointer(&target[1..]).unwrap(), value);
    }
    let mut keys = BTreeSet::new();
    for part in items(&schema["allOf"]) {
        keys.extend(matches(document, part, value)?);
    }
    if schema["oneOf"].is_array() {
        let results = items(&schema["oneOf"]).map(|option| matches(document, option, value));
        let (fitting, errors): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
        let [only] = <[_; 1]>::try_from(fitting).map_err(|_| format!("{value}: {errors:?}"))?;
        keys.extend(only?);
    }
    let kind = json!(match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    });
    let allows = |allowed: &Value, it: &Value| {
        allowed.is_null() || allowed == it || items(allowed).any(|option| option == it)
    };
    if !allows(&schema["type"], &kind) || !allows(&schema["enum"], value) {
        return Err(format!("{value} does not match {schema}"));
    }
    let is_missing = |key: &&Value| value.get(key.as_str().unwrap()).is_none();
    if let Some(key) = items(&schema["required"]).find(is_missing) {
        return Err(format!("{value} lacks {key}"));
    }
    for item in items(value) {
        conforms(document, &schema["items"], item)?;
    }
    for (key, field) in value.as_object().into_iter().flatten() {
        let any_key = schema.get("additionalProperties").filter(|it| it.is_object());
        if let Some(property) = schema["properties"].get(key).or(any_key) {
            conforms(document, property, field)?;
            keys.insert(key.clone());
        }
    }
    Ok(keys)
}

/// Like [`matches()`], but also fails if the value has a key that the schema does not describe.
fn conforms(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let described = matches(document, schema, value)?;
    let mut keys = value.as_object().into_iter().flat_map(|object| object.keys());
    match keys.find(|key| !described.contains(*key)) {
        Some(key) => Err(format!("{key} of {value} is not described")),
        None => Ok(()),
    }
}

/// Asserts that the status, headers, media type and body of a reply are as described.
fn assert_described(document: &Value, method: &str, target: &str, reply: &Reply) {
    let context = format!("{method} {target}: {}", reply.head);
    let path = target.split('?').next().unwrap();
    let response = &document["paths"][path][method.to_lowercase()]["responses"][&reply.status];
    assert!(response.is_object(), "{context}");
    for (name, _) in response["headers"].as_object().into_iter().flatten() {
        assert!(reply.head.contains(&format!("\n{}: ", name.to_lowercase())), "{context}");
    }
    if reply.body.is_empty() {
        return;
    }
    let media_type = reply.head.split("content-type: ").nth(1).unwrap();
    let media_type = media_type.split([';', '\r']).next().unwrap();
    let content = &response["content"][media_type];
    assert!(content.is_object(), "{context}");
    if media_type == "application/json" && content["schema"]["$ref"].is_string() {
        let body = serde_json::from_str(&reply.body).unwrap();
        assert_eq!(conforms(document, &content["schema"], &body), Ok(()), "{context}");
    }
}

#[tokio::test]
async fn the_golden_file_is_what_is_served() {
    let bench = Bench::start(HttpOptions::default());
    let served = send(&bench, "GET", PATH, "", "").await.body;
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/openapi.json");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&file, &served).unwrap();
    }
    let golden = fs::read_to_string(file).unwrap_or_default();
    assert!(golden == served, "deploy/openapi.json is stale; rerun with UPDATE_GOLDENFILES=1");
}

#[tokio::test]
async fn operations_are_complete_and_references_resolve() {
    let (_bench, document) = start().await;
    let mut ids = BTreeSet::new();
    for (method, path, operation) in operations(&document) {
        assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{method} {path}");
        assert!(operation["summary"].is_string(), "{method} {path}");
        assert!(operation["security"].is_array(), "{method} {path}");
        assert_eq!(operation["requestBody"].is_object(), method == "POST", "{method} {path}");
    }
    for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
        let target = rest.split('"').next().unwrap();
        assert!(document.pointer(target).is_some(), "{target}");
    }
}

#[tokio::test]
async fn routes_and_operations_are_the_same() {
    let (bench, document) = start().await;
    let described = operations(&document);
    let mut table: Vec<_> =
        route_table().iter().map(|it| (it.path, it.method.to_string())).collect();
    let mut listed: Vec<_> = described.iter().map(|it| (it.1, it.0.clone())).collect();
    table.sort();
    listed.sort();
    assert_eq!(listed, table);
    // The router names the methods that it has for a path when it rejects another one.
    for (path, methods) in document["paths"].as_object().unwrap() {
        let reply = send(&bench, "PUT", path, TOKEN, "").await;
        assert_eq!(reply.status, "405", "{path}");
        let allowed = reply.head.lines().find_map(|line| line.strip_prefix("allow: ")).unwrap();
        let has = |method| methods.get(method).is_some();
        let expected = [("GET", has("get")), ("HEAD", has("get")), ("POST", has("post"))];
        let expected: Vec<_> = expected.iter().filter(|it| it.1).map(|it| it.0).collect();
        assert_eq!(allowed, expected.join(","), "{path}");
    }
}

#[tokio::test]
async fn every_operation_responds_and_authenticates_as_described() {
    let (bench, document) = start().await;
    let proxied = "via: 1.1 proxy\r\n";
    let cookie = &*cookie_header();
    for (method, path, operation) in operations(&document) {
        let body = if method == "POST" { "{}" } else { "" };
        for (scheme, credentials) in [("adminToken", TOKEN), ("adminCookie", cookie), ("", "")] {
            let reply = send(&bench, &method, path, &format!("{proxied}{credentials}"), body).await;
            assert_described(&document, &method, path, &reply);
            let security = &operation["security"];
            let is_open = items(security).count() == 0
                || operation["description"].as_str().unwrap().contains("Open to all");
            let is_accepted = is_open || items(security).any(|it| it.get(scheme).is_some());
            // This form has no token in it.
            let is_denied = !is_accepted || (method == "POST" && path == "/sign-in");
            assert_eq!(reply.status == "403", is_denied, "{method} {path} with {scheme:?}");
        }
    }
    assert_eq!(send(&bench, "GET", PATH, proxied, "").await.status, "403");
}

#[tokio::test]
async fn requests_and_responses_conform_to_their_schemas() {
    let (bench, document) = start().await;
    for (target, body, status) in [
        ("/api/v1/chain/create", r#"{"name":"red","token":"12345678","max":2}"#, "200"),
        ("/api/v1/chain/create", r#"{"name":"red"}"#, "409"),
        ("/api/v1/chain/change", r#"{"name":"red","legacy":true}"#, "200"),
        ("/api/v1/chain/change", r#"{"name":"red","require_encryption":false}"#, "200"),
        ("/api/v1/chain/change", r#"{"name":"red","require_encryption":true}"#, "200"),
        ("/api/v1/chain/delete", r#"{"name":"green"}"#, "409"),
        ("/api/v1/cluster/add", r#"{"id":4,"address":"h:1"}"#, "503"),
        ("/api/v1/cluster/remove", r#"{"id":4}"#, "409"),
        ("/api/v1/cluster/transfer-leader", "{}", "503"),
        ("/api/v1/cluster/drain", "{}", "200"),
        ("/status?digest", "", "200"),
        ("/api/v1/chains?order=name&prefix=b&limit=1", "", "200"),
        ("/api/v1/chains?limit=0", "", "400"),
        ("/api/v1/chain?at=10.0.0.2:1", "", "200"),
        ("/api/v1/chain?name=red", "", "200"),
        ("/api/v1/chain?name=green", "", "404"),
        ("/api/v1/explain?address=10.0.0.2:1", "", "200"),
        ("/api/v1/explain?address=10.0.0.77:1", "", "200"),
        ("/api/v1/explain?address=10.0.0.99:1", "", "200"),
        ("/api/v1/find?text=10.0.0.9", "", "200"),
        ("/api/v1/find?text=%20", "", "400"),
    ] {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let reply = send(&bench, method, target, TOKEN, body).await;
        assert_eq!(reply.status, status, "{target}: {}", reply.body);
        assert_described(&document, method, target, &reply);
        if let Ok(body) = serde_json::from_str(body) {
            let content = &document["paths"][target]["post"]["requestBody"]["content"];
            let schema = &content["application/json"]["schema"];
            assert_eq!(conforms(&document, schema, &body), Ok(()), "{target}");
        }
    }
}

/// Covers what the fake registry does not contain, and shows that the check can fail.
#[tokio::test]
async fn rare_values_conform_and_wrong_ones_do_not() {
    let (_bench, document) = start().await;
    let check = |name: &str, value: Value| {
        conforms(&document, &json!({ "$ref": format!("#/components/schemas/{name}") }), &value)
    };
    let (head, tail) =
        (LastSent { link: 2, why: Some("tip".into()) }, LastSent { link: 1, why: None });
    let account = Account { name: "ada".to_owned(), session: None, head, tail };
    assert_eq!(check("Account", json!(account)), Ok(()));
    let run = Run { first: 1, last: 2, clients: 2, since_ms: 5, why: "lost".into() };
    assert_eq!(check("Run", json!(run)), Ok(()));
    let paired = Side::Paired { partner: "192.0.2.1:1".to_owned(), since_ms: 5 };
    assert_eq!(check("Side", json!(paired)), Ok(()));
    for wrong in [
        json!({ "state": "reported" }),
        json!({ "state": "reported", "since_ms": "5" }),
        json!({ "state": "open", "since_ms": 5 }),
        json!({ "state": "asleep" }),
    ] {
        assert!(check("Side", wrong.clone()).is_err(), "{wrong}");
    }
}
