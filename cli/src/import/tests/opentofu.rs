//! Compares the evaluation of `.tf` files with OpenTofu's. It has no `zpa` provider here, so outputs carry the values.

use std::path::Path;
use std::process::Command;

use serde_json::Value as Json;

use super::{Random, directory};
use crate::import::source::Source;
use crate::import::terraform::{self, Variables};
use crate::import::value::{Type, Value};

/// What expressions can refer to.
const DECLARATIONS: &str = r#"
variable "list" {
  type    = list(string)
  default = [22, "22", "b", "a"]
}
variable "empty" {
  type    = list(string)
  default = []
}
variable "set" {
  type    = set(number)
  default = [10, "9", 10, 100]
}
variable "map" {
  type    = map(string)
  default = { b = 1, a = true }
}
variable "none" {
  type    = string
  default = null
}
variable "apps" {
  type    = list(object({ a = string, b = optional(list(number), ["1"]), c = optional(bool) }))
  default = [{ a = 1, dropped = 2 }, { a = "x", b = [], c = "true" }]
}
variable "loose" {
  type    = map(any)
  default = { a = [1], b = ["x", 2] }
}
"#;

/// One to a line. All must have a value here.
const WRITTEN: &str = r#"
tolist(["22", "22", "8080", "8080"])
toset(["b", "a", "b", "B", "10", "9"])
[for at, port in ["a", "b"] : "${at}:${port}"]
[for key, value in toset(["b", "a"]) : "${key}${value}"]
[for key, value in { b = 1, a = 2 } : key]
{ for app in var.apps : "all" => app.a... }
[keys({ z = 1, a = 2 }), values({ z = 1, a = 2 }), keys(var.map), values(var.map)]
[try(var.apps[5].a, "none"), try(var.apps[0].dropped, 7), can(var.map.c), try(var.none.x, var.none, 1)]
[true ? 1 : "a", false ? var.empty : [1], true ? [] : var.set, true ? var.none : 1, true ? ["a"] : []]
[1 == "1", var.list == ["22", "22", "b", "a"], var.none == null, "é" == "e\u0301", 1.50 == 1.5]
[2 + 3 * 4, 10 - 2 - 3, 12 / 4 / 3, 7 % 4, -(2), "2" + 1, !true || true && false, 1 < 2 == true]
[format("%s-%03d %v%%", "app", 7, true), formatlist("%s.%s", ["a", "b"], "corp"), join(",", var.set)]
[lookup(var.map, "c", 5), lookup({ a = null }, "a", 1), merge(var.map, { a = 2 }, null), merge([{ a = 1 }, { a = 2 }]...)]
[flatten([[1, [2]], var.set]), concat(var.list, [1]), distinct([1, "1", 2]), compact(["a", "", null])]
[coalesce("", null, 3), coalescelist([], [1]), element(["a", "b"], 3), one([]), slice(var.list, 1, 3), range(2, 5)]
[split(",", ""), replace("a.b", ".", "-"), substr("hello", 1, 3), trimprefix("*.a", "*."), upper("ü"), length("añb")]
[var.apps[*].a, var.apps.*.b[0], var.apps[*].b, var.none[*], "a"[*], var.loose, zipmap(["a", "b"], [1, "x"])]
["$${a} %%{b} ${1}${true}", "${[1]}", "%{for port in var.set}${port},%{endfor}", "%{if true}a%{else}b%{endif}"]
jsondecode("{\"a\": [1, 2.5, null, \"x\"], \"b\": {}}")
yamldecode("a: [1, '2', 8000-8099, 10.0.0.1, 10.0.0.0/8]\nb: {c: true, d: ~, e: \"NO\"}\nf: &x [1.5]\ng: *x\n")
csvdecode("name,port\r\nwiki, 443\n\"a,b\",22\n")
[tonumber("007"), tostring(1.0), tobool("true"), try(tonumber("any"), 0), contains(var.list, 22), index(var.list, "b")]
"#;

/// Traps. Each must have OpenTofu's value, or none.
const TRAPS: &str = r#"
yamldecode("[NO, yes, y, Off, 010, 0x10, 0o7, 1_000, 1e3, +1, .5, 1., 2024-01-02, 1:30, 0b1, TRUE, tRUE, Null, nULL]")
yamldecode("base: &b {a: 1}\nother: {<<: *b, c: 2}\n")
yamldecode("{no: 1, 2: 3, true: 4, 1.0: 5}")
yamldecode("a: >\n  x\n  y\nb: |-\n  no\nc: 12345678901234567890123\nd: 0.12345678901234567890\n")
[jsondecode("[1e2, 1.0, -0, 0.10000000000000000001, 12345678901234567890123]"), jsondecode("{\"a\": 1, \"a\": 2}")]
[1 / 3, 0.1 + 0.2, 1e3, 9223372036854775807 + 1, -7 % 3, 0 * -1, 0 / -1, 1.00000000000000000001]
[upper("ß"), lower("İ"), length("👍🏽"), length("a\r\nb"), substr("abc", 1, 0), substr("abc", 5, 1), replace("ab", "", "-")]
[format("%v", 1000000), format("%5d|%05d", -1, -1), format("%s", 1.5), format("%q", "a"), replace("a1", "/[0-9]/", "")]
[tolist(toset([{ a = 2 }, { a = 10 }])), toset([true, false]), toset([1.5, 1, 10]), toset(["a", null])]
"a ${~ "b" ~} c"
try([regex("x", "y"), 1][1], 2)
try(false && var.none.x, "caught")
[true ? 1 : "a${var.none}", true ? 1 : var.none.x, true ? { a = 1 } : { b = "x" }, true ? ["b", "a"] : var.set]
"#;

#[cfg_attr(feature = "interop", test, ignore = "interop")]
fn written_expressions_have_the_values_that_opentofu_finds() {
    let tofu = selvedge_e2e::tool("opentofu");
    let lines = |text: &str| text.trim().lines().map(str::to_owned).collect::<Vec<_>>();
    let mut written = lines(WRITTEN);
    written.push("trimspace(<<-END\n    a\n      ${1} b\n\n    c\n    END\n)".to_owned());
    assert_eq!(compare(&tofu, &written), Vec::<&String>::new(), "these have no value");
    compare(&tofu, &lines(TRAPS));
}

#[cfg_attr(feature = "interop", test, ignore = "interop")]
fn generated_expressions_have_the_values_that_opentofu_finds() {
    let tofu = selvedge_e2e::tool("opentofu");
    for seed in 0..4 {
        let random = &mut Random(seed);
        let all: Vec<String> = (0..5_000).map(|at| generated(random, 1 + at % 3)).collect();
        let unknown = compare(&tofu, &all).len();
        assert!(unknown < all.len() * 3 / 4, "seed {seed}: {unknown} expressions have no value");
    }
}

#[cfg_attr(feature = "interop", test, ignore = "interop")]
fn variables_modules_and_instances_are_those_of_opentofus_plan() {
    let tofu = selvedge_e2e::tool("opentofu");
    let main = r#"
        variable "a" { default = "default" }
        variable "b" { default = "default" }
        variable "c" { default = "default" }
        variable "d" { default = "default" }
        variable "e" { default = "default" }
        variable "f" { default = "default" }
        variable "ports" { type = list(string) }
        locals { sites = yamldecode(file("${path.module}/sites.yaml")) }
        resource "KIND" "values" { FIELD = join(" ", [var.a, var.b, var.c, var.d, var.e, var.f]) }
        resource "KIND" "replaced" { FIELD = "original" }
        resource "KIND" "none" {
          count = 0
          FIELD = "none"
        }
        resource "KIND" "ports" {
          for_each = toset(var.ports)
          FIELD    = "${each.key} ${module.site["b"].names[1]}"
        }
        resource "KIND" "later" { FIELD = KIND.values.id }
        module "site" {
          source   = "./modules/site"
          for_each = local.sites
          size     = each.value.size
          label    = try(each.value.label, null)
        }"#;
    let site = r#"
        variable "size" { type = number }
        variable "label" {
          default  = "plain"
          nullable = false
        }
        module "inner" {
          source = "../inner"
          count  = var.size
          name   = "${var.label}-${count.index}"
        }
        output "names" { value = module.inner[*].name }"#;
    let inner = r#"
        variable "name" {}
        resource "KIND" "this" { FIELD = "${var.name} in ${path.module}" }
        resource "KIND" "later" { FIELD = KIND.this.id }
        output "name" { value = KIND.this.FIELD }"#;
    let files = |kind: &str, field: &str| {
        let files = [
            ("main.tf", main),
            ("a_override.tf", "resource \"KIND\" \"replaced\" { FIELD = \"override\" }"),
            ("modules/site/main.tf", site),
            ("modules/inner/main.tf", inner),
            ("sites.yaml", "a: {size: '1', label: first}\nb: {size: 2}\n"),
            ("terraform.tfvars", "b = \"tfvars\"\nc = \"tfvars\"\nd = \"tfvars\"\n"),
            ("terraform.tfvars.json", r#"{"c": "json", "d": "json"}"#),
            ("a.auto.tfvars.json", r#"{"d": "a", "e": "a", "f": "a"}"#),
            ("b.auto.tfvars", "e = \"b\"\nf = \"b\"\n"),
            ("chosen.tfvars", "f = \"chosen\"\n"),
            ("ignored.tfvars", "a = \"ignored\"\n"),
            (".hidden.tf", "not Terraform"),
        ]
        .map(|(name, text)| (name, text.replace("KIND", kind).replace("FIELD", field)));
        directory(&files.each_ref().map(|(name, text)| (*name, text.as_str())))
    };
    let environment = [("a", "environment"), ("b", "environment"), ("ports", "[443, 22, 22]")];
    let plan = plan(&tofu, files("terraform_data", "input").path(), &["-var-file=chosen.tfvars"], &environment);
    let plan = plan.to_string().replace("terraform_data", "zpa_segment_group").replace("\"input\"", "\"name\"");
    let mut theirs = Source::default();
    theirs.add_json(&[("plan".to_owned(), serde_json::from_str(&plan).unwrap())]).unwrap();

    let dir = files("zpa_segment_group", "name");
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let variables = Variables { files: vec![dir.path().join("chosen.tfvars")], environment };
    let ours = Source::read(&[dir.path().to_owned()], &variables).unwrap();
    let names = |source: &Source| {
        assert_eq!(source.gaps, Vec::<String>::new());
        let mut all: Vec<_> =
            source.resources.iter().map(|one| format!("{} {:?}", one.address, one.get("name"))).collect();
        all.sort();
        all
    };
    assert_eq!(names(&ours), names(&theirs));
    assert_eq!(ours.resources.len(), 11);
    assert!(!names(&ours).concat().contains("Unknown"), "{:#?}", names(&ours));
}

fn plan(tofu: &Path, dir: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Json {
    let run = |arguments: &[&str]| {
        let variables = variables.iter().map(|(name, value)| (format!("TF_VAR_{name}"), value));
        let output = Command::new(tofu).current_dir(dir).envs(variables).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    run(&["init", "-no-color"]);
    run(&[&["plan", "-no-color", "-input=false", "-out=plan"], arguments].concat());
    serde_json::from_slice(&run(&["show", "-json", "plan"])).unwrap()
}

/// Checks that values, types and failures agree. Returns the expressions that have no value here.
fn compare<'a>(tofu: &Path, expressions: &'a [String]) -> Vec<&'a String> {
    let output = |name: &str, each: &dyn Fn(&String) -> String| {
        format!(
            "output \"{name}\" {{\nvalue = [\n{}\n]\n}}\n",
            expressions.iter().map(each).collect::<Vec<_>>().join(",\n")
        )
    };
    let tried = output("tried", &|one| format!("try([{one}], \"failed\")"));
    let dir = directory(&[("main.tf", &format!("{DECLARATIONS}{tried}"))]);
    let theirs = plan(tofu, dir.path(), &[], &[]);
    let theirs = &theirs["planned_values"]["outputs"]["tried"];
    // Without `try`, an unknown part leaves the rest of a value known.
    let bare = expressions.iter().enumerate().map(|(at, one)| format!("output \"o{at}\" {{\nvalue = {one}\n}}\n"));
    std::fs::write(dir.path().join("bare.tf"), bare.collect::<String>()).unwrap();
    let ours = terraform::read(dir.path(), "", &Variables::default(), &mut Source::default()).unwrap();

    let mut unknown = Vec::new();
    let mut wrong = Vec::new();
    assert_eq!(ours.get("tried").each().len(), expressions.len());
    for (at, expression) in expressions.iter().enumerate() {
        let (value, of) = (&theirs["value"][at], &theirs["type"][1][at]);
        let (tried, bare) = (&ours.get("tried").each()[at], ours.get(&format!("o{at}")));
        if !agrees(tried, value, of) || value != "failed" && !agrees(bare, &value[0], &of[1][0]) {
            wrong.push(format!("{expression}\n  OpenTofu: {value} {of}\n  tried: {tried:?}\n  bare: {bare:?}"));
        }
        unknown.extend((tried.doubt().is_some() && bare.doubt().is_some()).then_some(expression));
    }
    wrong.sort_by_key(String::len);
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong[..wrong.len().min(30)].join("\n"));
    unknown
}

/// `of` is the type of `theirs`, in Terraform's JSON notation.
fn agrees(ours: &Value, theirs: &Json, of: &Json) -> bool {
    let count = theirs.as_array().map(Vec::len).or(theirs.as_object().map(serde_json::Map::len));
    match ours {
        Value::Unknown(_) => true,
        Value::Null(own) => theirs.is_null() && is_type(own, of),
        Value::Tuple(items) if of[0] == "tuple" && count == Some(items.len()) => {
            items.iter().enumerate().all(|(at, item)| agrees(item, &theirs[at], &of[1][at]))
        }
        Value::List(own, items) if of[0] == "list" && count == Some(items.len()) => {
            is_type(own, &of[1]) && items.iter().enumerate().all(|(at, item)| agrees(item, &theirs[at], &of[1]))
        }
        Value::Set(own, items) if of[0] == "set" && count == Some(items.len()) => {
            is_type(own, &of[1])
                && items.iter().all(|item| (0..items.len()).any(|at| agrees(item, &theirs[at], &of[1])))
        }
        Value::Object(fields) if of[0] == "object" && count == Some(fields.len()) => {
            fields.iter().all(|(name, value)| agrees(value, &theirs[name], &of[1][name]))
        }
        Value::Map(own, fields) if of[0] == "map" && count == Some(fields.len()) => {
            is_type(own, &of[1]) && fields.iter().all(|(name, value)| agrees(value, &theirs[name], &of[1]))
        }
        // Such a number does not survive JSON.
        Value::Number(text) if text.len() > 15 => theirs.as_f64() == text.parse().ok(),
        _ => count.is_none() && *ours == Value::from_json(theirs),
    }
}

fn is_type(ours: &Type, theirs: &Json) -> bool {
    match ours {
        Type::Unknown => true,
        Type::Any => theirs == "dynamic",
        Type::Bool => theirs == "bool",
        Type::Number => theirs == "number",
        Type::String => theirs == "string",
        Type::List(of) => theirs[0] == "list" && is_type(of, &theirs[1]),
        Type::Set(of) => theirs[0] == "set" && is_type(of, &theirs[1]),
        Type::Map(of) => theirs[0] == "map" && is_type(of, &theirs[1]),
        Type::Tuple(all) => theirs[0] == "tuple" && all.iter().enumerate().all(|(at, of)| is_type(of, &theirs[1][at])),
        Type::Object(all) => theirs[0] == "object" && all.iter().all(|(name, of)| is_type(of, &theirs[1][name])),
        Type::Optional(_) | Type::Resource => false,
    }
}

/// A random expression.
fn generated(random: &mut Random, depth: usize) -> String {
    let kind = random.pick(&['S', 'N', 'B', 'L', 'L', 'M']);
    expand(random, kind, depth)
}

/// In the patterns, `#S`, `#N`, `#B`, `#L` and `#M` stand for a string, number, boolean, list and map, and `#A` for any of
/// them. Now and then a part has the wrong type.
fn expand(random: &mut Random, kind: char, depth: usize) -> String {
    if kind == 'A' || random.below(12) == 0 {
        return generated(random, depth);
    }
    let (leaves, patterns) = match kind {
        'S' => (
            r#""a";"b";"";"1";"22";"true";" A,b ";"c";var.none;null"#,
            r#"lower(#S);upper(#S);trimspace(#S);trimprefix(#S, #S);trimsuffix(#S, #S);replace(#S, #S, #S);join(#S, #L);
               substr(#S, #N, #N);format("%s-%v", #A, #A);format("%02d", #N);tostring(#A);"${#A}";"x${#A}";coalesce(#S, #A);
               (#L)[#N];(#M)[#S];(#M).a;element(#L, #N);lookup(#M, #S, #A);lookup(#M, #S);one(#L);(#B ? #S : #A);
               try(#S, #A);"%{for x in #L}${x}%{endfor}";"%{if #B}a%{endif}""#,
        ),
        'N' => (
            "0;1;2;3;-1;22;1.5",
            "(#N + #N);(#N - #N * #N);(#N / 2);(#N / -1);(#N % #N);-(#N);length(#A);tonumber(#S);min(#N, #N);max(#L...);\
             index(#L, #A);(#B ? #N : #A)",
        ),
        'B' => (
            "true;false",
            "(#A == #A);(#L != #L);(#M == #M);(#N < #N);(#N >= #N);(#B && #B);(#B || #B);!(#B);can(#A);contains(#L, #A);\
             tobool(#S);startswith(#S, #S);endswith(#S, #S);strcontains(#S, #S);alltrue([#B, #B]);anytrue(#L)",
        ),
        'L' => (
            r#"[];["b", "a", "b"];[1, "1"];[2, 10, 1];[true];var.list;var.empty;var.set;var.apps;[[1], []]"#,
            r#"[#A];[#A, #A];[#S, #S];tolist(#L);toset(#L);concat(#L, #L);flatten([#L, #A]);flatten(#L);distinct(#L);
               compact(#L);sort(#L);reverse(#L);slice(#L, #N, #N);range(#N);range(#N, #N);keys(#M);values(#M);split(#S, #S);
               formatlist("%s%s", #L, #A);coalescelist(#L, #L);(#B ? #L : #L);[for x in #L : x];[for k, x in #A : [k, x]];
               [for x in #L : #A if x != #S];(#A)[*];(#L)[*].a;(#L).*.a;try(#L, #L)"#,
        ),
        _ => (
            r#"{};{ a = 1 };{ b = "x", a = "y" };{ a = [1], c = null };var.map;var.loose;var.apps[0]"#,
            r#"{ a = #A };{ (#S) = #A, b = #A };tomap(#M);merge(#M, #M);merge(#L...);zipmap(#L, #L);(#B ? #M : #M);
               { for k, x in #M : k => #A };{ for x in #L : x => 1 };{ for x in #L : #S => x... };coalesce(#M, #M)"#,
        ),
    };
    let all: Vec<&str> = if depth == 0 { leaves } else { patterns }.split(';').map(str::trim).collect();
    let mut pieces = random.pick(&all).split('#');
    let mut text = pieces.next().unwrap().to_owned();
    for piece in pieces {
        let depth = random.below(depth);
        text += &expand(random, char::from(piece.as_bytes()[0]), depth);
        text += &piece[1..];
    }
    text
}
