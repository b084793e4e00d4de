//! `GET /api/v1/openapi.json`: the OpenAPI 3.1 description, generated from the route table.
//!
//! Schemas come from the types in [`crate::ops::api`], whose doc comments become their
//! descriptions. Authentication comes from [`super::access`]. `deploy/openapi.json` is a copy that
//! a unit test keeps current.

use std::sync::LazyLock;

use axum::{
    http::{Method, header},
    response::Response,
};
use utoipa::{
    PartialSchema as _, ToSchema,
    openapi::{
        Components, HttpMethod, InfoBuilder, License, Object, ObjectBuilder, OpenApi, Paths, RefOr,
        Required, Schema, Type,
        path::{ParameterBuilder, ParameterIn},
        security::{
            ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme,
        },
    },
};

use super::{
    access::{AccessClass, COOKIE, Open, is_for_back_ends},
    no_store,
    route::{ApiRoute, DONE_SCHEMA, ERROR_SCHEMA},
    route_table,
};

const BEARER_SCHEME: &str = "adminToken";
const MANAGE_SCHEME: &str = "manageToken";
const COOKIE_SCHEME: &str = "adminCookie";

const OVERVIEW: &str = "The HTTP API on `--http-addr`, for operators and the command line. Reads, \
    except those of a room, are served from the replica of the instance that receives them; \
    changes of the cluster and of rooms are forwarded to the leader. Keys are added, but never \
    renamed or removed, and a string from a fixed set may gain values. Durations in the views of \
    rooms are in log time, which stands still while there is no leader. Every GET route also \
    answers HEAD. An unknown path is 404 and an unsupported method is 405, both with an `Error` \
    body. deploy/http.md has the access rules and limits in full.";

static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    document().to_pretty_json().expect("the description serialises to JSON") + "\n"
});

pub(super) fn routes() -> Vec<ApiRoute> {
    let route = ApiRoute::get("/api/v1/openapi.json", "getOpenApi", serve)
        .summary("Get this description")
        .response(200, "An OpenAPI 3.1 document.", "application/json", Some(Object::new().into()));
    vec![route]
}

async fn serve() -> Response {
    no_store(([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str()))
}

fn document() -> OpenApi {
    let (mut paths, mut components) = (Paths::new(), components());
    for route in route_table().into_iter().map(with_access) {
        let method = match route.method {
            Method::GET => HttpMethod::Get,
            Method::HEAD => HttpMethod::Head,
            Method::POST => HttpMethod::Post,
            ref other => unreachable!("no route uses {other}"),
        };
        paths.add_path_operation(route.path, vec![method], route.operation);
        components.schemas.extend(route.schemas);
    }
    // The version is that of the API (`/api/v1`), not of the program.
    let info = InfoBuilder::new().title("EMNetChain admin API").version("1");
    let info = info.description(Some(OVERVIEW)).license(Some(License::new("MIT")));
    let mut document = OpenApi::new(info.build(), paths);
    document.components = Some(components);
    document
}

/// Returns the schemas and security schemes that all routes share.
fn components() -> Components {
    let mut components = Components::new();
    components.schemas.extend([
        (DONE_SCHEMA.to_owned(), message("done", "The result, as text for people.")),
        (ERROR_SCHEMA.to_owned(), message("error", "The cause and remedy, as text for people.")),
    ]);
    let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(
        "The admin token: the content of the instance's `--admin-token-file`, or else of \
         `admin.token` in its data directory.",
    ));
    let manage = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).bearer_format("JWT");
    let manage = manage.description(Some("An access token with the grant `manage`."));
    components.add_security_scheme(MANAGE_SCHEME, SecurityScheme::Http(manage.build()));
    let cookie = ApiKeyValue::with_description(COOKIE, "Set by `POST /sign-in`. Read-only access.");
    components.add_security_scheme(BEARER_SCHEME, SecurityScheme::Http(bearer.build()));
    components.add_security_scheme(COOKIE_SCHEME, SecurityScheme::ApiKey(ApiKey::Cookie(cookie)));
    components
}

/// Returns the schema of one variant of [`crate::ops::api::ApiMessage`]. A derived schema would
/// allow either variant with any status.
fn message(key: &str, description: &str) -> RefOr<Schema> {
    let text = ObjectBuilder::new().schema_type(Type::String).description(Some(description));
    ObjectBuilder::new().property(key, text).required(key).into()
}

/// Describes a resumable stream of Server-Sent Events whose data is an `E`. OpenAPI 3.1 has no
/// keyword for the items of a stream, so the response's description names their schema.
pub(super) fn with_events<E: ToSchema>(mut route: ApiRoute) -> ApiRoute {
    route.schemas.push((E::name().into_owned(), E::schema()));
    E::schemas(&mut route.schemas);
    let last_id = ParameterBuilder::new()
        .name("Last-Event-ID")
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .schema(Some(String::schema()))
        .description(Some(
            "The `id` of the last event that was handled. An empty value counts as absent, and a \
             malformed value gets 400.",
        ));
    let description = format!(
        "Server-Sent Events. The `data` of each is JSON of the schema `{}`, and its `event` \
         repeats the key of that name. Ignore events that you do not know.",
        E::name()
    );
    route.parameter(last_id.build()).text(200, "text/event-stream", &description)
}

/// Adds the credentials that access control accepts for a route, and the responses it may send.
fn with_access(mut route: ApiRoute) -> ApiRoute {
    let class = |open| AccessClass::of(&route.method, route.path, open);
    let (schemes, rule): (&[&str], _) = match (class(Open::NONE), class(Open::default())) {
        (AccessClass::Open, _) => {
            route.operation.security = Some(Vec::new());
            return route;
        }
        (AccessClass::SignIn, _) => (&[], "Open to all but cross-site requests."),
        (AccessClass::View, AccessClass::Open) => (
            &[BEARER_SCHEME, COOKIE_SCHEME],
            "Open to all by default. If `--http-open` omits it, it needs the admin token or a \
             direct loopback request.",
        ),
        (AccessClass::View, _) => (
            &[BEARER_SCHEME, COOKIE_SCHEME],
            "Needs the admin token or a direct loopback request, unless `--http-open` includes \
             `views`.",
        ),
        (AccessClass::Change, _) if is_for_back_ends(route.path) => (
            &[MANAGE_SCHEME, BEARER_SCHEME],
            "Needs a token that manages the room, or the admin token, in the `Authorization` \
             header.",
        ),
        (AccessClass::Change, _) => {
            (&[BEARER_SCHEME], "Needs the admin token in the `Authorization` header.")
        }
    };
    let schemes = schemes.iter().map(|name| SecurityRequirement::new(*name, Vec::<String>::new()));
    // The empty requirement stands for the requests that need no token.
    let anonymous = (class(Open::NONE) != AccessClass::Change).then(SecurityRequirement::default);
    route.operation.security = Some(schemes.chain(anonymous).collect());
    let route = match route.path {
        "/" => route.text(403, "text/html", "Access denied; the body is the sign-in form."),
        _ => route.error(403, "Access denied."),
    };
    route
        .description(rule)
        .error(429, "Too many invalid tokens from this source; the token was not checked.")
        .header::<u64>(429, "Retry-After", "Seconds until the next attempt is allowed.")
}
