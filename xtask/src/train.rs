//! `train --data DIR [--check] [COMPONENT]...`: trains the models that are built into the programs. The data is not in the
//! repository; the cards in `docs/models` name its sources. Equal data gives equal models.
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::{
    Outcome,
    build::{self, TRAINER},
    shell, suggest,
};

/// How one model is trained.
struct Recipe {
    component: &'static str,
    /// Paths below the data directory. Their order affects the model.
    data: &'static [&'static str],
    /// If this is not empty, `data` is one zstd-compressed tar archive, and only these members are used. The others are
    /// kept for tests, or have restrictive licences.
    members: &'static [&'static str],
    /// `NAME=LICENCE` of each data set, for the card in the model file.
    sources: &'static [&'static str],
}

const SEED: &str = "1";
const RECIPES: [Recipe; 3] = [
    Recipe {
        component: "compression",
        data: &["hde/core.tar.zst"],
        members: &[
            "elf-postgres.a.elf",
            "enc-aes.bin",
            "img-png.bin",
            "log-postgres.log",
            "pg-base.a.tar",
            "pg-wal.a.bin",
            "sim-f64.a.bin",
            "smalldocs-rows.ndjson",
            "sql-dump.a.sql",
            "src-crates.a.tar",
            "tar-numpy.a.tar",
            "tgz-react.a.tgz",
            "zip-sqlalchemy.a.whl",
        ],
        sources: &[
            "PostgreSQL 15 server binary=PostgreSQL",
            "tokio, syn and regex-automata sources=MIT OR Apache-2.0",
            "NumPy 2.1 files=BSD-3-Clause",
            "SQLAlchemy and react-dom packages=MIT",
            "etcd documentation images=Apache-2.0",
            "generated database files, logs and arrays=no restrictions",
        ],
    },
    Recipe {
        component: "predictor",
        data: &[
            "ml/bandwidth/puffer_211017_long.tar.gz",
            "ml/bandwidth/puffer_211017_short.tar.gz",
            "ml/bandwidth/fcc2016.tar.gz",
            "ml/latency",
            "ml/datacenter",
        ],
        members: &[],
        sources: &[
            "Stanford Puffer traces (confiwent/Real-world-bandwidth-traces)=MIT",
            "FCC Measuring Broadband America 2016=public domain",
            "RIPE Atlas RTTs (WenqinSHAO/rtt)=MIT-style",
            "Numenta Anomaly Benchmark, AWS CloudWatch=MIT-style",
        ],
    },
    Recipe {
        component: "allocator",
        data: &[
            "ml/bandwidth/puffer_211017_long.tar.gz",
            "ml/bandwidth/fcc2016.tar.gz",
            "ml/workload/AzureLLMInferenceTrace_conv.csv",
        ],
        members: &[],
        sources: &[
            "Puffer traces (Stanford)=MIT",
            "FCC Measuring Broadband America 2016=public domain",
            "Azure LLM inference trace 2023 (Microsoft)=CC-BY-4.0",
        ],
    },
];

/// The parsed arguments.
struct Options {
    data: PathBuf,
    /// Compare the result with the model in the repository instead of replacing it.
    is_check: bool,
    recipes: Vec<&'static Recipe>,
}

/// Entry point of the command. Trains all models if none is named.
///
/// # Errors
/// Data is missing, the build or a training fails, or `--check` finds a difference.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let options = match parse(arguments) {
        Ok(options) => options,
        Err(reason) => {
            eprintln!("xtask train: {reason}");
            return Ok(Outcome::Usage);
        }
    };
    let data = std::path::absolute(&options.data)?;
    for Recipe { component, data: paths, .. } in &options.recipes {
        for path in paths.iter().map(|path| data.join(path)) {
            ensure!(
                path.exists(),
                "{} is missing; docs/models/{component}.md names its source",
                path.display()
            );
        }
    }
    shell::run(build::trainer("build").args(["--profile", "train"]))?;
    for recipe in options.recipes {
        println!("==> train {}", recipe.component);
        let name = format!("{}.safetensors", recipe.component);
        let (trained, shipped) =
            (shell::target().join("train").join(&name), shell::root().join(MODELS).join(&name));
        train(recipe, &data, &trained)?;
        let bytes = std::fs::read(&trained).with_context(|| trained.display().to_string())?;
        let is_same = std::fs::read(&shipped).is_ok_and(|old| old == bytes);
        ensure!(is_same || !options.is_check, "{} differs from {MODELS}/{name}", trained.display());
        if is_same {
            println!("train: {MODELS}/{name} is unchanged");
        } else {
            std::fs::write(&shipped, bytes).with_context(|| shipped.display().to_string())?;
            println!(
                "train: wrote {MODELS}/{name}; update the scores in docs/models/{}.md",
                recipe.component
            );
        }
    }
    Ok(Outcome::Done)
}

fn train(recipe: &Recipe, data: &Path, output: &Path) -> Result<()> {
    let mut trainer = shell::command(shell::target().join("train").join(TRAINER));
    trainer.args(["--component", recipe.component, "--seed", SEED]).arg("--output").arg(output);
    let mut paths: Vec<PathBuf> = recipe.data.iter().map(|path| data.join(path)).collect();
    if !recipe.members.is_empty() {
        paths = vec![unpack(&paths[0], recipe.members)?];
    }
    for path in paths {
        trainer.arg("--data").arg(path);
    }
    trainer.args(recipe.sources.iter().flat_map(|source| ["--source", source]));
    // With more threads, the order of floating-point additions would vary.
    shell::run(trainer.env("RAYON_NUM_THREADS", "1"))
}

/// Returns a directory that contains `members` of the archive and nothing else.
fn unpack(archive: &Path, members: &[&str]) -> Result<PathBuf> {
    let directory = shell::target().join("train/data");
    if directory.exists() {
        std::fs::remove_dir_all(&directory)?;
    }
    std::fs::create_dir_all(&directory)?;
    let mut tar = shell::command("tar");
    shell::run(
        tar.args(["-I", "zstd -d --long=31", "-xf"]).arg(archive).arg("-C").arg(&directory).args(members),
    )?;
    Ok(directory)
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let (mut data, mut is_check, mut recipes) = (None, false, Vec::new());
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--check" => is_check = true,
            "--data" => data = arguments.next().map(PathBuf::from),
            _ if argument.starts_with("--data=") => data = Some(argument["--data=".len()..].into()),
            name => {
                recipes.push(RECIPES.iter().find(|recipe| recipe.component == name).ok_or_else(|| {
                    let names = RECIPES.iter().map(|recipe| recipe.component);
                    format!("no component '{name}'{}", suggest::hint(name, names))
                })?)
            }
        }
    }
    let data = data.ok_or("--data DIR is required; the cards in docs/models describe its content")?;
    Ok(Options {
        data,
        is_check,
        recipes: if recipes.is_empty() { RECIPES.iter().collect() } else { recipes },
    })
}

const MODELS: &str = "crates/learning/inference/models";
