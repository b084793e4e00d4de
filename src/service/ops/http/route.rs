//! [`ApiRoute`]: a handler together with its OpenAPI operation.
//!
//! The router and the OpenAPI description are built from the same list of these, so a route cannot
//! be served without being described, or described without being served.

use std::collections::BTreeMap;

use axum::{
    Router,
    extract::State,
    handler::Handler,
    http::Method,
    routing::{MethodFilter, MethodRouter},
};
use utoipa::{
    IntoParams, PartialSchema, ToSchema,
    openapi::{
        Content, HeaderBuilder, Ref, RefOr, Required, Response, Schema,
        path::{Operation, OperationBuilder, Parameter, ParameterIn},
        request_body::RequestBodyBuilder,
    },
};

use super::{HttpSources, json::JsonBody};

const JSON: &str = "application/json";

/// The schema of `{"done": ...}`.
pub(super) const DONE_SCHEMA: &str = "Done";

/// The schema of `{"error": ...}`.
pub(super) const ERROR_SCHEMA: &str = "Error";

/// Adds a handler to the other methods of its path.
type AddHandler = Box<dyn FnOnce(MethodRouter<HttpSources>) -> MethodRouter<HttpSources>>;

/// One method on one path.
pub(super) struct ApiRoute {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) operation: Operation,
    /// The schemas that `operation` refers to, by name.
    pub(super) schemas: Vec<(String, RefOr<Schema>)>,
    add_handler: AddHandler,
}

impl ApiRoute {
    /// Creates a route; `id` is its `operationId`. A GET route also answers HEAD.
    pub(super) fn new<H: Handler<T, HttpSources>, T: 'static>(
        method: Method,
        path: &'static str,
        id: &str,
        handler: H,
    ) -> Self {
        let filter = MethodFilter::try_from(method.clone()).expect("routes use standard methods");
        Self {
            method,
            path,
            operation: OperationBuilder::new().operation_id(Some(id)).build(),
            schemas: Vec::new(),
            add_handler: Box::new(move |methods| methods.on(filter, handler)),
        }
    }

    /// Creates a GET route.
    pub(super) fn get<H: Handler<T, HttpSources>, T: 'static>(
        path: &'static str,
        id: &str,
        handler: H,
    ) -> Self {
        Self::new(Method::GET, path, id, handler)
    }

    /// Creates a POST route that takes JSON and responds with `{"done": ...}`. The schema of the
    /// body comes from the handler's signature.
    pub(super) fn action<H, T, B, F>(path: &'static str, id: &str, handler: H) -> Self
    where
        H: Handler<T, HttpSources> + Fn(State<HttpSources>, JsonBody<B>) -> F,
        T: 'static,
        B: ToSchema,
    {
        Self::new(Method::POST, path, id, handler).json_body::<B>().done()
    }

    /// Describes a 200 response with `{"done": ...}`.
    pub(super) fn done(self) -> Self {
        self.response(200, "Success.", JSON, Some(Ref::from_schema_name(DONE_SCHEMA).into()))
    }

    /// Describes a [`JsonBody`], and the responses to an invalid one.
    pub(super) fn json_body<B: ToSchema>(self) -> Self {
        self.body::<B>(JSON)
            .error(400, "The body is not valid JSON.")
            .error(413, "The body exceeds 2 MiB.")
            .error(415, "`Content-Type` is not `application/json`.")
            .error(422, "The body does not match the schema.")
    }

    pub(super) fn summary(mut self, summary: &str) -> Self {
        self.operation.summary = Some(summary.to_owned());
        self
    }

    /// Appends a paragraph to the description.
    pub(super) fn description(mut self, paragraph: &str) -> Self {
        let before = self.operation.description.take().map(|text| text + "\n\n");
        self.operation.description = Some(before.unwrap_or_default() + paragraph);
        self
    }

    pub(super) fn parameter(mut self, parameter: Parameter) -> Self {
        self.operation.parameters.get_or_insert_default().push(parameter.into());
        self
    }

    /// Describes the query parameters, and the response to invalid ones.
    pub(super) fn query<Q: IntoParams>(self) -> Self {
        let parameters = Q::into_params(|| Some(ParameterIn::Query));
        let route = parameters.into_iter().fold(self, Self::parameter);
        route.error(400, "A query parameter is missing, unknown or invalid.")
    }

    /// Describes the request body.
    pub(super) fn body<B: ToSchema>(mut self, media_type: &str) -> Self {
        let content = Content::new(Some(self.register::<B>()));
        let body = RequestBodyBuilder::new().required(Some(Required::True));
        self.operation.request_body = Some(body.content(media_type, content).build().into());
        self
    }

    /// Describes a 200 response with a JSON body.
    pub(super) fn json<T: ToSchema>(mut self, description: &str) -> Self {
        let schema = self.register::<T>();
        self.response(200, description, JSON, Some(schema))
    }

    /// Describes a response with a text body.
    pub(super) fn text(self, status: u16, media_type: &str, description: &str) -> Self {
        self.response(status, description, media_type, Some(String::schema()))
    }

    /// Describes a response with `{"error": ...}`.
    pub(super) fn error(self, status: u16, description: &str) -> Self {
        self.response(status, description, JSON, Some(Ref::from_schema_name(ERROR_SCHEMA).into()))
    }

    /// Describes a response with a body. Further calls for the same status add media types.
    pub(super) fn response(
        self,
        status: u16,
        description: &str,
        media_type: &str,
        schema: Option<RefOr<Schema>>,
    ) -> Self {
        self.empty(status, description).edit_response(status, |response| {
            response.content.insert(media_type.to_owned(), Content::new(schema).into());
        })
    }

    /// Describes a response without a body. The first description of a status is kept.
    pub(super) fn empty(mut self, status: u16, description: &str) -> Self {
        let response = self.operation.responses.responses.entry(status.to_string());
        response.or_insert_with(|| Response::new(description).into());
        self
    }

    /// Adds a header of type `T` to a response that has been described.
    pub(super) fn header<T: PartialSchema>(self, status: u16, name: &str, meaning: &str) -> Self {
        let header = HeaderBuilder::new().schema(Some(T::schema())).description(Some(meaning));
        self.edit_response(status, |response| {
            response.headers.insert(name.to_owned(), header.build().into());
        })
    }

    fn edit_response(mut self, status: u16, edit: impl FnOnce(&mut Response)) -> Self {
        match self.operation.responses.responses.get_mut(&status.to_string()) {
            Some(RefOr::T(response)) => edit(response),
            Some(RefOr::Ref(_)) | None => unreachable!("{} has no response {status}", self.path),
        }
        self
    }

    /// Records the schema of `T` and of the types in it, and returns a reference to it.
    fn register<T: ToSchema>(&mut self) -> RefOr<Schema> {
        self.schemas.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.schemas);
        Ref::from_schema_name(T::name()).into()
    }
}

/// Builds a router that serves exactly these routes.
pub(super) fn router_of(routes: Vec<ApiRoute>) -> Router<HttpSources> {
    // Grouped here because axum's own merging would repeat HEAD in the `Allow` header.
    let mut paths: BTreeMap<&str, MethodRouter<HttpSources>> = BTreeMap::new();
    for route in routes {
        let methods = paths.remove(route.path).unwrap_or_default();
        paths.insert(route.path, (route.add_handler)(methods));
    }
    paths.into_iter().fold(Router::new(), |router, (path, methods)| router.route(path, methods))
}
