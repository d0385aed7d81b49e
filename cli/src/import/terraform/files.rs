//! Finds the files of a module and the values of its variables, as Terraform does.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hcl_edit::expr::Expression;
use hcl_edit::structure::{Block, Body, Structure};

use super::Variables;
use super::expression::constant;
use crate::import::source::{file_names, provider_gap};
use crate::import::value::{Fields, Value};
use crate::objects::{self, BYTES_MAX};

/// What the files of a module declare, by the name that expressions use: `var.a`, `data.b.c`, `module.d`, `output.e`.
#[derive(Default)]
pub struct Declarations {
    /// In the order in which they are written.
    pub names: Vec<String>,
    pub blocks: BTreeMap<String, Block>,
    pub locals: BTreeMap<String, Expression>,
    /// Why Terraform may not read a block.
    pub doubts: BTreeMap<String, String>,
    pub gaps: Vec<String>,
    providers: usize,
}

pub fn is_configuration(dir: &Path) -> anyhow::Result<bool> {
    Ok(file_names(dir)?.iter().any(|name| name.to_lowercase().ends_with(".tf") || is_unsupported(name)))
}

impl Declarations {
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let is_override = |name: &String| name == "override.tf" || name.ends_with("_override.tf");
        let mut names = file_names(dir)?;
        names.sort_by_key(is_override);
        let mut all = Self::default();
        let mut left = BYTES_MAX;
        for name in names {
            let path = dir.join(&name);
            if is_unsupported(&name) {
                all.gaps.push(format!(
                    "`{}` is not supported: import the output of `terraform show -json`",
                    path.display()
                ));
            } else if name.to_lowercase().ends_with(".tf") {
                let doubt = (!name.ends_with(".tf")).then(|| format!("Terraform ignores `{name}`: rename it to `.tf`"));
                for block in parse(&path, &mut left)?.into_blocks() {
                    let added = all.add(block, is_override(&name), doubt.as_ref());
                    added.with_context(|| format!("`{}` is not valid Terraform", path.display()))?;
                }
            }
        }
        if all.providers > 1 {
            all.gaps.push(format!("`{}` configures several ZPA tenants: export each through the API", dir.display()));
        }
        Ok(all)
    }

    fn add(&mut self, block: Block, is_override: bool, doubt: Option<&String>) -> anyhow::Result<()> {
        let labels: Vec<&str> = block.labels.iter().map(|label| label.as_str()).collect();
        let name = match (block.ident.as_str(), &labels[..]) {
            ("resource", [kind, name]) => format!("{kind}.{name}"),
            ("data", [kind, name]) => format!("data.{kind}.{name}"),
            ("variable", [name]) => format!("var.{name}"),
            (what @ ("module" | "output"), [name]) => format!("{what}.{name}"),
            (what @ ("resource" | "data" | "variable" | "module"), _) => {
                anyhow::bail!("a `{what}` block has the wrong number of labels")
            }
            ("locals", _) => {
                for local in block.body.into_attributes() {
                    let name = format!("local.{}", local.key.as_str());
                    let is_new = self.locals.insert(name.clone(), local.value).is_none();
                    anyhow::ensure!(is_new || is_override, "`{name}` is declared twice");
                }
                return Ok(());
            }
            (what, _) => {
                if what == "provider" && labels == ["zpa"] {
                    self.providers += usize::from(!is_override);
                    let microtenant = block.body.get_attribute("microtenant_id");
                    self.gaps.extend(microtenant.and_then(|id| provider_gap(&constant(&id.value))));
                }
                return Ok(());
            }
        };
        match (self.blocks.get_mut(&name), is_override) {
            (Some(original), true) => merge(&mut original.body, block.body),
            (Some(_), false) => anyhow::bail!("`{name}` is declared twice"),
            (None, true) => anyhow::bail!("`{name}` overrides nothing"),
            (None, false) => {
                self.doubts.extend(doubt.map(|doubt| (name.clone(), doubt.clone())));
                self.names.push(name.clone());
                self.blocks.insert(name, block);
            }
        }
        Ok(())
    }
}

/// The values in variable files; later files win. Also names the files that were passed over.
pub fn values(dir: &Path, variables: &Variables, notes: &mut Vec<String>) -> anyhow::Result<Fields> {
    let names = file_names(dir)?;
    let standard = names.iter().filter(|name| matches!(name.as_str(), "terraform.tfvars" | "terraform.tfvars.json"));
    let automatic = names.iter().filter(|name| name.ends_with(".auto.tfvars") || name.ends_with(".auto.tfvars.json"));
    let mut files: Vec<PathBuf> = standard.chain(automatic).map(|name| dir.join(name)).collect();
    if variables.files.is_empty() {
        let is_values =
            |name: &&String| [".tfvars", ".tfvars.json"].iter().any(|end| name.to_lowercase().ends_with(end));
        for name in names.iter().filter(is_values).filter(|name| !files.contains(&dir.join(name))) {
            notes.push(format!("`{name}` was skipped: if you pass it to Terraform, import again with `--var-file`"));
        }
    }
    files.extend(variables.files.iter().cloned());
    let mut values = Fields::new();
    let mut left = BYTES_MAX;
    for file in files {
        if file.extension().is_some_and(|extension| extension == "json") {
            let json: serde_json::Map<_, _> = serde_json::from_str(&objects::text(&file, &mut left)?)
                .with_context(|| format!("`{}` is not a valid JSON object", file.display()))?;
            values.extend(json.iter().map(|(name, value)| (name.clone(), Value::from_json(value))));
        } else {
            let body = parse(&file, &mut left)?;
            anyhow::ensure!(body.blocks().next().is_none(), "`{}` has a block: write `name = value`", file.display());
            values.extend(body.attributes().map(|one| (one.key.as_str().to_owned(), constant(&one.value))));
        }
    }
    Ok(values)
}

/// Where `terraform init` has put each module, by the names of its calls: `network.subnets`.
pub fn installed(root: &Path) -> BTreeMap<String, (String, PathBuf)> {
    let manifest = std::fs::read_to_string(root.join(".terraform/modules/modules.json")).unwrap_or_default();
    let manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap_or_default();
    let entry = |module: &serde_json::Value| {
        let [key, source, dir] = ["Key", "Source", "Dir"].map(|field| module[field].as_str());
        Some((key?.to_owned(), (source?.to_owned(), PathBuf::from(dir?))))
    };
    manifest["Modules"].as_array().into_iter().flatten().filter_map(entry).collect()
}

fn is_unsupported(name: &str) -> bool {
    [".tf.json", ".tofu", ".tofu.json"].iter().any(|end| name.ends_with(end))
}

fn parse(file: &Path, left: &mut u64) -> anyhow::Result<Body> {
    let text = objects::text(file, left)?;
    hcl_edit::parser::parse_body(&text).with_context(|| format!("`{}` is not valid Terraform", file.display()))
}

/// Attributes replace those of the same name, and blocks replace all of their type.
fn merge(original: &mut Body, replacement: Body) {
    let name = |structure: &Structure| match structure {
        Structure::Attribute(attribute) => attribute.key.as_str().to_owned(),
        Structure::Block(block) => block_type(block).to_owned(),
    };
    let replaced: Vec<String> = replacement.iter().map(name).collect();
    let kept = std::mem::take(original).into_iter().filter(|structure| !replaced.contains(&name(structure)));
    *original = kept.chain(replacement).collect();
}

/// The type of a nested block, or of those that a `dynamic` block generates.
pub fn block_type(block: &Block) -> &str {
    match block.labels.first() {
        Some(label) if block.has_ident("dynamic") => label.as_str(),
        _ => block.ident.as_str(),
    }
}
