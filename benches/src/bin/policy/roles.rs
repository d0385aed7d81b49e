//! Finds the fewest groups that describe the permissions of an organisation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use selvedge_domain::usage::cover;

/// Describes each file of a directory by groups. A line of a file is a user and a permission; the table in `README.md` may
/// have the fewest groups that are known, in its last column.
pub fn measure(dir: &Path) -> anyhow::Result<()> {
    let readme = std::fs::read_to_string(dir.join("README.md")).unwrap_or_default();
    let entries = std::fs::read_dir(dir).with_context(|| format!("cannot read `{}`", dir.display()))?;
    let mut files: Vec<_> = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("txt")));
    files.sort();
    ensure!(!files.is_empty(), "`{}` has no `.txt` files with a user and a permission per line", dir.display());
    let (mut found, mut known, mut seconds_max) = (0, 0, 0f64);
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let pairs = read(&file)?;
        let begin = Instant::now();
        let groups = cover(pairs.iter().copied());
        let seconds = begin.elapsed().as_secs_f64();
        seconds_max = seconds_max.max(seconds);
        let covered = groups.iter().flat_map(|group| {
            group.rows.iter().flat_map(|user| group.columns.iter().map(|permission| (*user, *permission)))
        });
        ensure!(covered.collect::<BTreeSet<_>>() == pairs, "{name}: the groups do not have exactly these permissions");
        let fewest = fewest(&readme, &name);
        if let Some(fewest) = fewest {
            found += groups.len();
            known += fewest;
        }
        let fewest = fewest.map_or_else(|| "not known".to_owned(), |fewest| fewest.to_string());
        println!("{name}: {} permissions in {} groups (fewest: {fewest}), {seconds:.3} s", pairs.len(), groups.len());
    }
    let over = match known {
        0 => "none".to_owned(),
        known => format!("{:.2}", 100.0 * (found as f64 / known as f64 - 1.0)),
    };
    println!("RESULT suggest over_optimum_pct={over} seconds_max={seconds_max:.3}");
    Ok(())
}

/// Reads users and permissions, and numbers them.
fn read(file: &Path) -> anyhow::Result<BTreeSet<(u32, u32)>> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read `{}`", file.display()))?;
    let (mut users, mut permissions) = (BTreeMap::new(), BTreeMap::new());
    let mut pairs = BTreeSet::new();
    let lines = text.trim_start_matches('\u{feff}').lines().zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.trim().is_empty()) {
        let mut words = line.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        let (Some(user), Some(permission), None) = (words.next(), words.next(), words.next()) else {
            anyhow::bail!("{}:{number}: expected a user and a permission", file.display());
        };
        let next = (u32::try_from(users.len())?, u32::try_from(permissions.len())?);
        pairs.insert((
            *users.entry(user.to_owned()).or_insert(next.0),
            *permissions.entry(permission.to_owned()).or_insert(next.1),
        ));
    }
    Ok(pairs)
}

/// The last column of a file's row in a table.
fn fewest(readme: &str, name: &str) -> Option<usize> {
    let row = readme.lines().find(|line| line.starts_with('|') && line.contains(name))?;
    let last = row.trim_end().trim_end_matches('|').rsplit('|').next()?;
    last.trim().replace(',', "").parse().ok()
}
