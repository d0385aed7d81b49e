//! Evaluates one instance of a module: its variables, locals, resources, and the modules that it calls.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use hcl_edit::expr::Expression;
use hcl_edit::structure::{Block, Body};

use super::expression::{Failure, Scope, boolean, constant, entries, expected, integer, unsure};
use super::files::{self, Declarations, block_type};
use super::types::{constraint, convert, ordered};
use crate::import::source::{Resource, Source};
use crate::import::value::{Fields, Type, Value};

const COUNT_MAX: i64 = 100_000;
const CALLS_NESTED_MAX: usize = 16;
/// Arguments and blocks that are for Terraform, not for the provider.
const META: [&str; 7] = ["count", "for_each", "depends_on", "provider", "lifecycle", "provisioner", "connection"];

/// What all modules of a configuration share.
struct Run<'a> {
    root: &'a Path,
    installed: BTreeMap<String, (String, PathBuf)>,
    declarations: RefCell<BTreeMap<PathBuf, Rc<Declarations>>>,
    depth: Cell<usize>,
    source: RefCell<Source>,
    error: RefCell<Option<anyhow::Error>>,
}

pub struct Module<'a> {
    run: &'a Run<'a>,
    /// Relative to the root.
    dir: PathBuf,
    /// What the addresses of its resources begin with.
    prefix: String,
    /// The names of the calls that lead to it.
    calls: Vec<String>,
    /// The real directories of its callers, and its own.
    lineage: Vec<PathBuf>,
    /// Why it is not certain that this instance exists.
    doubt: Option<String>,
    declared: Rc<Declarations>,
    inputs: Fields,
    values: RefCell<Fields>,
}

/// One of the instances that `count` or `for_each` make of a block.
struct Instance<'a> {
    /// The end of its address: `[0]`, `["crm"]`.
    suffix: String,
    scope: Scope<'a>,
    doubt: Option<String>,
}

/// Evaluates the root module and all that it calls, and returns its outputs.
pub fn evaluate_root(
    root: &Path,
    prefix: &str,
    mut inputs: Fields,
    environment: &BTreeMap<String, String>,
    source: &mut Source,
) -> anyhow::Result<Value> {
    let run = Run {
        root,
        installed: files::installed(root),
        declarations: RefCell::default(),
        depth: Cell::new(0),
        source: RefCell::new(std::mem::take(source)),
        error: RefCell::default(),
    };
    let declared = run.declarations(Path::new(""))?;
    for (name, text) in environment {
        let Some(block) = declared.blocks.get(&format!("var.{name}")) else { continue };
        inputs.entry(name.clone()).or_insert_with(|| from_environment(name, text, block));
    }
    let module = Module {
        run: &run,
        dir: PathBuf::new(),
        prefix: prefix.to_owned(),
        calls: Vec::new(),
        lineage: vec![run.real(Path::new(""))],
        doubt: None,
        declared,
        inputs,
        values: RefCell::default(),
    };
    let outputs = module.evaluate();
    *source = run.source.take();
    run.error.take().map_or(Ok(outputs), Err)
}

impl Run<'_> {
    fn real(&self, dir: &Path) -> PathBuf {
        let path = self.root.join(dir);
        path.canonicalize().unwrap_or(path)
    }

    fn declarations(&self, dir: &Path) -> anyhow::Result<Rc<Declarations>> {
        if let Some(known) = self.declarations.borrow().get(dir) {
            return Ok(known.clone());
        }
        let read = Rc::new(Declarations::read(&self.root.join(dir))?);
        self.source.borrow_mut().gaps.extend(read.gaps.iter().cloned());
        self.declarations.borrow_mut().insert(dir.to_owned(), read.clone());
        Ok(read)
    }
}

impl Module<'_> {
    /// The directory in which Terraform would run.
    pub fn root(&self) -> &Path {
        self.run.root
    }

    /// The value of `var.a`, `local.b`, `module.c` or a resource. Each is evaluated once, when it is first needed.
    pub fn get(&self, name: &str) -> Value {
        if let Some(value) = self.values.borrow().get(name) {
            return value.clone();
        }
        self.values.borrow_mut().insert(name.to_owned(), Value::Unknown(format!("`{name}` depends on itself")));
        let value = match (name.split_once('.'), self.declared.blocks.get(name), self.declared.locals.get(name)) {
            (_, _, Some(local)) => self.scope().value(local),
            (Some(("var", variable)), Some(block), _) => self.variable(variable, block).unwrap_or_else(Value::from),
            (Some(("module", call)), Some(block), _) => {
                self.repeat(name, block, |instance| self.call(call, block, instance))
            }
            (_, Some(block), _) => self.repeat(name, block, |instance| self.resource(name, block, instance)),
            (Some(("path", "module")), ..) if !self.dir.as_os_str().is_empty() => {
                Value::string(&self.dir.to_string_lossy())
            }
            (Some(("path", "module" | "root")), ..) => Value::string("."),
            _ => Value::Unknown(format!("`{name}` is not declared in these files")),
        };
        self.values.borrow_mut().insert(name.to_owned(), value.clone());
        value
    }

    /// Evaluates everything that can contain resources of ZPA, and returns the outputs.
    fn evaluate(&self) -> Value {
        let mut outputs = Fields::new();
        for name in &self.declared.names {
            if let Some(output) = name.strip_prefix("output.") {
                let value = argument(&self.declared.blocks[name].body, "value").map(|value| self.scope().value(value));
                outputs.extend(value.map(|value| (output.to_owned(), value)));
            } else if ["zpa_", "data.zpa_", "module."].iter().any(|start| name.starts_with(start)) {
                self.get(name);
            }
        }
        Value::object(outputs)
    }

    fn scope(&self) -> Scope<'_> {
        Scope::of(self, &self.run.depth)
    }

    fn variable(&self, name: &str, block: &Block) -> Result<Value, Failure> {
        let is_nullable = argument(&block.body, "nullable").map_or(Ok(true), |is| boolean(&constant(is)))?;
        let given = self.inputs.get(name).filter(|value| is_nullable || !value.is_null()).cloned();
        let Some(value) = given.or_else(|| argument(&block.body, "default").map(constant)) else {
            return unsure(format!("the variable `{name}` has no value: set it with `--var-file`"));
        };
        match argument(&block.body, "type").map(constraint) {
            None => Ok(value),
            Some(Some(to)) => convert(&value, &to),
            Some(None) => unsure(format!("the type of the variable `{name}` is not supported")),
        }
    }

    /// Calls `each` for every instance of a block, and returns their values as expressions see them.
    fn repeat<'s>(&'s self, name: &str, block: &Block, each: impl Fn(Instance<'s>) -> Value) -> Value {
        let doubt = self.doubt.clone().or_else(|| self.declared.doubts.get(name).cloned());
        let instance = |suffix: String, scope: Scope<'s>| each(Instance { suffix, scope, doubt: doubt.clone() });
        let scope = self.scope();
        // OpenTofu's alternative to `count = 0`.
        let enabled = block.body.get_blocks("lifecycle").find_map(|lifecycle| argument(&lifecycle.body, "enabled"));
        let outcome = if let Some(count) = argument(&block.body, "count") {
            scope.evaluate(count).and_then(|count| match integer(&count)? {
                count @ 0..=COUNT_MAX => Ok(Value::tuple((0..count).map(|at| {
                    instance(format!("[{at}]"), scope.with("count", Value::object([("index", Value::integer(at))])))
                }))),
                count => unsure(format!("`count` is {count}")),
            })
        } else if let Some(collection) = argument(&block.body, "for_each") {
            scope.evaluate(collection).and_then(|collection| keyed(&collection)).map(|all| {
                Value::object(all.into_iter().map(|(key, value)| {
                    let scope = scope.with("each", Value::object([("key", Value::string(&key)), ("value", value)]));
                    let value = instance(format!("[{key:?}]"), scope);
                    (key, value)
                }))
            })
        } else {
            let is_enabled = enabled.map_or(Ok(true), |enabled| boolean(&scope.evaluate(enabled)?));
            is_enabled.map(|is| if is { instance(String::new(), scope.clone()) } else { Value::Null(Type::Unknown) })
        };
        outcome.unwrap_or_else(|(Failure::Invalid(why) | Failure::Unsure(why))| {
            let unknown = Value::Unknown(why.clone());
            let scope = scope.with("each", unknown.clone()).with("count", unknown.clone());
            let doubt = Some(format!("cannot evaluate how many instances `{name}` has: {why}"));
            each(Instance { suffix: String::new(), scope, doubt });
            unknown
        })
    }

    fn resource(&self, name: &str, block: &Block, instance: Instance<'_>) -> Value {
        let address = format!("{}{name}{}", self.prefix, instance.suffix);
        let kind = block.labels[0].as_str();
        let mut fields = fields(&block.body, &instance.scope);
        fields.retain(|name, _| !META.contains(&name.as_str()));
        if !kind.starts_with("zpa_") {
            let input = fields.get("input").filter(|_| kind == "terraform_data");
            let passed =
                input.into_iter().flat_map(|input| ["input", "output"].map(|name| (name.into(), input.clone())));
            return Value::Resource(Rc::new(passed.collect()));
        }
        let mut visible: Fields = ["id", "posture_udid"].map(|id| (id.to_owned(), Value::Id(address.clone()))).into();
        // The provider converts what is written to its own types, and fills in what is not.
        let strings = || Box::new(Type::String);
        for (name, to) in [
            ("name", Type::String),
            ("description", Type::String),
            ("segment_group_id", Type::String),
            ("domain_names", Type::Set(strings())),
            ("tcp_port_ranges", Type::List(strings())),
            ("udp_port_ranges", Type::List(strings())),
        ] {
            let written = fields.get(name).filter(|value| !value.is_null());
            visible.extend(written.map(|value| (name.to_owned(), convert(value, &to).unwrap_or_else(Value::from))));
        }
        let (kind, is_lookup, fields) = (kind.to_owned(), block.has_ident("data"), Value::object(fields));
        self.run.source.borrow_mut().resources.push(Resource {
            kind,
            address,
            is_lookup,
            fields,
            doubt: instance.doubt,
        });
        Value::Resource(Rc::new(visible))
    }

    fn call(&self, name: &str, block: &Block, instance: Instance<'_>) -> Value {
        let calls = [&self.calls[..], &[name.to_owned()]].concat();
        let unread = |why: &str| {
            let gap = format!("cannot read module `{}`: {why}", calls.join("."));
            self.run.source.borrow_mut().gaps.push(gap.clone());
            Value::Unknown(gap)
        };
        let source = argument(&block.body, "source").map(|source| self.scope().value(source));
        let dir = match (source.as_ref().and_then(Value::text), self.run.installed.get(&calls.join("."))) {
            _ if calls.len() > CALLS_NESTED_MAX => return unread("modules are nested too deeply"),
            (Some(local), _) if local.starts_with("./") || local.starts_with("../") => cleaned(&self.dir.join(local)),
            // Terraform completes addresses: `registry.terraform.io/` before one, `.git` behind another.
            (Some(source), Some((installed, dir)))
                if installed.replace(".git", "").ends_with(&source.replace(".git", "")) =>
            {
                dir.clone()
            }
            _ => return unread("run `terraform init`, or import the output of `terraform show -json`"),
        };
        if !files::is_configuration(&self.run.root.join(&dir)).unwrap_or(false) {
            return unread(&format!("there are no `.tf` files in `{}`", self.run.root.join(&dir).display()));
        }
        let real = self.run.real(&dir);
        if self.lineage.contains(&real) {
            let error = anyhow::anyhow!("module `{}` calls itself: correct its `source`", calls.join("."));
            self.run.error.borrow_mut().get_or_insert(error);
        }
        if self.run.error.borrow().is_some() {
            return unread("the configuration is not valid");
        }
        let lineage = [&self.lineage[..], &[real]].concat();
        let declared = match self.run.declarations(&dir) {
            Ok(declared) => declared,
            Err(error) => {
                self.run.error.borrow_mut().get_or_insert(error);
                return unread("its files are not valid");
            }
        };
        let inputs = block.body.attributes().map(|one| (one.key.as_str(), &one.value));
        let inputs = inputs.filter(|(name, _)| declared.blocks.contains_key(&format!("var.{name}")));
        let inputs = inputs.map(|(name, value)| (name.to_owned(), instance.scope.value(value))).collect();
        let prefix = format!("{}module.{name}{}.", self.prefix, instance.suffix);
        let doubt = instance.doubt;
        Module { run: self.run, dir, prefix, calls, lineage, doubt, declared, inputs, values: RefCell::default() }
            .evaluate()
    }
}

fn argument<'b>(body: &'b Body, name: &str) -> Option<&'b Expression> {
    body.get_attribute(name).map(|attribute| &attribute.value)
}

/// Terraform takes the text as it is, unless the variable's type is a complex one.
fn from_environment(name: &str, text: &str, variable: &Block) -> Value {
    match argument(&variable.body, "type").map(constraint) {
        None | Some(Some(Type::String | Type::Number | Type::Bool)) => Value::string(text),
        _ => match hcl_edit::parser::parse_expr(text) {
            Ok(expression) => constant(&expression),
            Err(_) => Value::Unknown(format!("`TF_VAR_{name}` is not a valid expression")),
        },
    }
}

/// What the `for_each` of a resource or module goes through.
fn keyed(collection: &Value) -> Result<Fields, Failure> {
    let key = |item: &Value| match item {
        Value::String(key) => Ok((key.clone(), item.clone())),
        _ => expected(item, "strings in `for_each`"),
    };
    match collection {
        Value::Set(..) => ordered(collection)?.iter().map(key).collect(),
        _ => collection.fields().cloned().map_or_else(|| expected(collection, "a map or a set in `for_each`"), Ok),
    }
}

/// The attributes of a body, and its blocks as lists of objects.
fn fields(body: &Body, scope: &Scope<'_>) -> Fields {
    let mut blocks: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for block in body.blocks() {
        let list = blocks.entry(block_type(block)).or_default();
        match block.has_ident("dynamic") {
            true => list.extend(dynamic(block, scope).unwrap_or_else(|failure| vec![failure.into()])),
            false => list.push(Value::object(fields(&block.body, scope))),
        }
    }
    let attributes = body.attributes().map(|one| (one.key.as_str().to_owned(), scope.value(&one.value)));
    attributes.chain(blocks.into_iter().map(|(name, list)| (name.to_owned(), Value::tuple(list)))).collect()
}

fn dynamic(block: &Block, scope: &Scope<'_>) -> Result<Vec<Value>, Failure> {
    let iterator = match argument(&block.body, "iterator") {
        Some(name) => name.as_variable().map(|name| name.as_str()),
        None => Some(block_type(block)),
    };
    let (Some(iterator), Some(collection), Some(content)) =
        (iterator, argument(&block.body, "for_each"), block.body.get_blocks("content").next())
    else {
        return unsure("a `dynamic` block needs `for_each` and `content`");
    };
    let generate = |(key, value): (Value, Value)| {
        Value::object(fields(&content.body, &scope.with(iterator, Value::object([("key", key), ("value", value)]))))
    };
    Ok(entries(&scope.evaluate(collection)?)?.into_iter().map(generate).collect())
}

/// A path without `.` and inner `..`, as Terraform writes `path.module`.
fn cleaned(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if cleaned.file_name().is_some() => drop(cleaned.pop()),
            other => cleaned.push(other),
        }
    }
    cleaned
}
