//! Generates the routes of `docs/reference/http-api.md` from the OpenAPI description, which a test
//! of the node compares with the routes that it serves.

use crate::sources;
use flotilla_base::manual::{assert_current, table};
use serde_json::Value;

struct OpenApi(Value);

impl OpenApi {
    fn resolve<'a>(&'a self, value: &'a Value) -> &'a Value {
        value["$ref"].as_str().map_or(value, |path| self.0.pointer(&path[1..]).expect(path))
    }

    /// The fields of the JSON body of a request or response, the required ones first.
    fn fields(&self, message: &Value) -> Vec<String> {
        let schema = self.resolve(&message["content"]["application/json"]["schema"]);
        let required: Vec<&str> = items(&schema["required"]).filter_map(Value::as_str).collect();
        let all = schema["properties"].as_object().into_iter().flat_map(|fields| fields.keys());
        let optional = all.filter(|name| !required.contains(&name.as_str()));
        let optional = optional.map(|name| field(name, false));
        required.iter().map(|name| field(name, true)).chain(optional).collect()
    }

    fn row(&self, method: &str, path: &str, operation: &Value) -> [String; 5] {
        let text = |key: &str| operation[key].as_str().unwrap_or_else(|| panic!("{path}: {key}"));
        let mut request = self.fields(&operation["requestBody"]);
        for parameter in items(&operation["parameters"]).map(|one| self.resolve(one)) {
            let name = format!("?{}", parameter["name"].as_str().unwrap());
            request.push(field(&name, parameter["required"] == true));
        }
        let is_public = operation["security"].as_array().is_some_and(Vec::is_empty);
        [
            format!("`{} {path}`", method.to_uppercase()),
            text("summary").to_owned(),
            request.join(", "),
            self.fields(&operation["responses"]["200"]).join(", "),
            if is_public { "No login" } else { text("x-rights") }.to_owned(),
        ]
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn field(name: &str, required: bool) -> String {
    if required { format!("`{name}`") } else { format!("[`{name}`]") }
}

#[test]
fn the_manual_shows_every_route() {
    let text = sources::read("node/src/api/openapi.json");
    let api = OpenApi(serde_json::from_str(&text).unwrap());
    let mut paths: Vec<_> = api.0["paths"].as_object().unwrap().iter().collect();
    // The parser sorts the keys, and the file has related routes together.
    paths.sort_by_key(|(path, _)| text.find(&format!("\"{path}\"")));
    let mut rows = Vec::new();
    for (path, methods) in paths {
        let methods = methods.as_object().unwrap().iter();
        rows.extend(methods.map(|(method, operation)| api.row(method, path, operation)));
    }
    let header = ["Route", "Effect", "Request", "Response", "Needs the rights of"];
    assert_current("reference/http-api.md", |_| table(header, rows.clone()));
}
