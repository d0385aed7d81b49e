//! The OpenAPI document, generated from the handlers.

use axum::http::StatusCode;
use selvedge_api::events::{Bookmark, EventLine, SnapshotLine};
use selvedge_api::problem::{Resume, StreamEnd};
use selvedge_broker_context::read::mode_name;
use selvedge_cluster::Mode;
use selvedge_domain::audit::json::{EventType, event_types};
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{AllOfBuilder, Object, ObjectBuilder, OneOfBuilder, Schema, Type};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{
    ComponentsBuilder, ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Paths, Ref, RefOr, Required,
    ResponseBuilder, SecurityRequirement,
};

use super::api;

/// The administrators' API as an OpenAPI 3.1 document.
pub fn document() -> OpenApi {
    let mut paths = Paths::new();
    let mut components = ComponentsBuilder::new().security_scheme(
        "token",
        SecurityScheme::Http(HttpBuilder::new().scheme(HttpAuthScheme::Bearer).bearer_format("svt_...").build()),
    );
    components = components
        .schemas_from_iter(event_schemas())
        .schema_from::<EventLine>()
        .schema_from::<SnapshotLine>()
        .schema_from::<Bookmark>()
        .schema_from::<StreamEnd>()
        .schema_from::<Resume>();
    for mut described in api::routes() {
        described.schemas.iter_mut().for_each(|(name, schema)| name_variants(name, schema));
        components = components.schemas_from_iter(described.schemas);
        if let Some(mode) = described.route.read {
            described.paths.paths.values_mut().filter_map(|item| item.get.as_mut()).for_each(|get| reads(get, mode));
        }
        for item in described.paths.paths.values_mut() {
            [&mut item.get, &mut item.put, &mut item.post, &mut item.delete].into_iter().flatten().for_each(responses);
            [&mut item.put, &mut item.post, &mut item.delete].into_iter().flatten().for_each(changes);
        }
        paths.merge(described.paths);
    }
    OpenApiBuilder::new()
        .info(InfoBuilder::new().title("Selvedge").version(selvedge_types::version()).build())
        .paths(paths)
        .components(Some(components.build()))
        .security(Some([SecurityRequirement::new("token", Vec::<String>::new())]))
        .build()
}

/// `Event`, which is one of `UserPutEvent` and so on, their rows such as `UserPutRow`, and what those refer to.
pub fn event_schemas() -> Vec<(String, RefOr<Schema>)> {
    let mut all = Vec::new();
    let mut any = OneOfBuilder::new().description(Some("An event of any type. Later versions may add types."));
    for EventType { name, type_name, mut row, object, schemas } in event_types() {
        // `allOf` cannot extend a configuration object, which refuses unknown fields.
        if let (RefOr::T(Schema::Object(row)), Some((_, RefOr::T(Schema::Object(object))))) = (&mut row, object) {
            row.properties.extend(object.properties);
            row.required.extend(object.required);
        }
        let (event_name, row_name) = (format!("{type_name}Event"), format!("{type_name}Row"));
        let own = ObjectBuilder::new()
            .property("event", ObjectBuilder::new().schema_type(Type::String).enum_values(Some([name])))
            .property("row", Ref::from_schema_name(&row_name));
        let event = AllOfBuilder::new().item(Ref::from_schema_name("EventLine")).item(own);
        any = any.item(Ref::from_schema_name(&event_name));
        all.extend([(event_name, Schema::AllOf(event.build()).into()), (row_name, row)]);
        all.extend(schemas);
    }
    all.push(("Event".to_owned(), Schema::OneOf(any.build()).into()));
    all
}

/// Gives titles to the variants of an enum, from which generators name their classes: `ZoneObject`, not `ObjectType1`.
fn name_variants(name: &str, schema: &mut RefOr<Schema>) {
    let RefOr::T(Schema::OneOf(any)) = schema else { return };
    for variant in &mut any.items {
        if let RefOr::T(Schema::Object(variant)) = variant
            && let [tag] = &variant.required[..]
            && tag.starts_with(char::is_uppercase)
        {
            variant.title.get_or_insert(format!("{tag}{name}"));
        }
    }
}

/// Adds the headers that changes accept.
fn changes(operation: &mut Operation) {
    let parameter = |name: &str, description: &str, example: &str| {
        let schema = ObjectBuilder::new().schema_type(Type::String).examples([example]);
        let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Header).required(Required::False);
        RefOr::from(parameter.description(Some(description)).schema(Some(schema)).build())
    };
    operation.parameters.get_or_insert_default().extend([
        parameter(
            "Idempotency-Key",
            "if the request changes the cluster's state: 1 to 255 ASCII characters that make it safe to retry",
            "5f2b7c1e-onboard-ann",
        ),
        parameter(
            "Prefer",
            "if the request changes the cluster's state: `enforced` waits until every broker enforces the change, \
             for at most `wait` seconds",
            "enforced, wait=30",
        ),
    ]);
}

/// Completes the responses: each needs a description, errors have their own media type, and an operation may return
/// errors that it does not list.
fn responses(operation: &mut Operation) {
    const PROBLEM: &str = "application/problem+json";
    for (status, response) in &mut operation.responses.responses {
        let RefOr::T(response) = response else { continue };
        if response.description.is_empty() {
            let reason = StatusCode::from_bytes(status.as_bytes()).ok().and_then(|status| status.canonical_reason());
            response.description = reason.unwrap_or("response").to_owned();
        }
        if !status.starts_with('2')
            && let Some(content) = response.content.shift_remove("application/json")
        {
            response.content.insert(PROBLEM.to_owned(), content);
        }
    }
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    let other = ResponseBuilder::new().description("any other error").content(PROBLEM, content).build();
    operation.responses.responses.insert("default".to_owned(), RefOr::T(other));
}

/// Adds the headers that every read accepts and returns.
fn reads(operation: &mut Operation, mode: Mode) {
    let parameter = |name: &str, description: &str, schema: Object| {
        let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Header);
        RefOr::from(parameter.required(Required::False).description(Some(description)).schema(Some(schema)).build())
    };
    let text = || ObjectBuilder::new().schema_type(Type::String);
    let modes = [Mode::Local, Mode::Linearizable].map(mode_name);
    operation.parameters.get_or_insert_default().extend([
        parameter(
            "Selvedge-Read",
            "`linearizable`: includes everything committed before the request; `local`: the responding broker's state",
            text().enum_values(Some(modes)).default(Some(mode_name(mode).into())).build(),
        ),
        parameter(
            "Selvedge-Position",
            "latest position the caller has seen; the response is never older (503 `stale` or 410 `reset` instead)",
            text().build(),
        ),
    ]);
    for (status, response) in &mut operation.responses.responses {
        let RefOr::T(response) = response else { continue };
        if !status.starts_with('2') {
            continue;
        }
        for (name, description, schema) in [
            ("Selvedge-Read", "read mode that was used", text().build()),
            ("Selvedge-Position", "log position of the state that was read", text().build()),
            (
                "Selvedge-Age-Ms",
                "maximum staleness: everything committed longer ago than this is included; absent if unknown",
                ObjectBuilder::new().schema_type(Type::Integer).build(),
            ),
        ] {
            let header = HeaderBuilder::new().description(Some(description)).schema(Some(schema)).build();
            response.headers.insert(name.to_owned(), RefOr::T(header));
        }
    }
}
