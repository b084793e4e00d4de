//! Compares the OpenAPI description of `/api/v1/watch` with the events that an instance sends.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// Returns the properties of an object's schema, including those that it inherits.
fn properties(document: &Value, schema: &Value) -> BTreeMap<String, Value> {
    if let Some(target) = schema["$ref"].as_str() {
        return properties(document, document.pointer(&target[1..]).unwrap());
    }
    let parts = schema["allOf"].as_array().into_iter().flatten();
    let own = schema["properties"].as_object().cloned().unwrap_or_default();
    parts.flat_map(|part| properties(document, part)).chain(own).collect()
}

#[test]
fn the_description_has_the_resume_header_and_exactly_the_events_of_the_watch() {
    let (service, _dir) = start(&[]);
    let document: Value = service.get("/api/v1/openapi.json").1.parse().unwrap();
    let parameters = document["paths"]["/api/v1/watch"]["get"]["parameters"].as_array().unwrap();
    assert!(parameters.iter().any(|it| it["name"] == "Last-Event-ID" && it["in"] == "header"));

    let mut stream = watch(&service, "*", "");
    let mut ada = join(&service, 1, "blue", "ada").unwrap();
    ada.ask(json!({"msg": "SET_DATA", "data": "ready"})).unwrap();
    ada.leave().unwrap();
    call(&service, "/state", &json!({"chain": "blue", "version": 0, "data": "aGk="}));
    call(&service, "/close", &json!({"chain": "blue"}));
    call(&service, "/open", &json!({"chain": "blue"}));
    let mut sent = BTreeMap::new();
    while !(sent.contains_key("opened") && sent.contains_key("heartbeat")) {
        let (_, data) = stream.event().unwrap();
        let keys = BTreeSet::from_iter(data.as_object().unwrap().keys().cloned());
        sent.insert(data["event"].as_str().unwrap().to_owned(), keys);
    }
    let variants = document["components"]["schemas"]["WatchEvent"]["oneOf"].as_array().unwrap();
    let described = variants.iter().map(|variant| {
        let all = properties(&document, variant);
        (all["event"]["enum"][0].as_str().unwrap().to_owned(), all.into_keys().collect())
    });
    assert_eq!(BTreeMap::from_iter(described), sent);
}
