//! The `reuse` rows: work for which the far end has most of the data already. Wire bytes count both directions, with the
//! login and all headers. `DWCP_BENCH_IMAGE_MIB` sets the size of the volume and of the shifted image.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;

use super::{Bench, LAN, Route, Tool, WAN};

struct Row {
    name: &'static str,
    route: &'static Route,
    /// Fills the source `s`, and `old`, which is the destination before the run.
    script: &'static str,
    options: &'static [&'static str],
}

pub(super) fn run(is_selected: impl Fn(&str) -> bool) -> Result<()> {
    for row in ROWS.iter().filter(|row| is_selected(&format!("reuse {}", row.name))) {
        let scratch = Scratch::new()?;
        let Some(bench) = Bench::new(&scratch, row.route)? else { return Ok(()) };
        shell(scratch.path(), &format!("mkdir s old; {}", row.script))?;
        for tool in [Tool::Dwcp, Tool::Rsync] {
            println!("reuse, {}, {tool:?}: {}", row.name, measure(&bench, row, tool)?);
        }
        bench.close()?;
    }
    Ok(())
}

fn measure(bench: &Bench<'_>, row: &Row, tool: Tool) -> Result<String> {
    let directory = bench.scratch.path();
    let (_, emulator) = bench.remote.as_ref().context("the row needs a link")?;
    // The second copy makes a virtual machine's host provide the memory for the new files before the clock starts.
    shell(directory, "rm -rf t; cp -a old t; cp -a old warm; rm -r warm")?;
    let volumes = if row.options.contains(&"--write-devices") {
        Some([Volume::over(directory, "s/image")?, Volume::over(directory, "t/image")?])
    } else {
        None
    };
    let mut command = match &volumes {
        Some([from, to]) => bench.command_for(tool, &from.0, &to.0),
        None => bench.command(tool, &directory.join("s"), &directory.join("t")),
    };
    let written = || volumes.as_ref().map(|[_, to]| to.written_bytes()).transpose();
    let written_before = written()?;
    let before = emulator.snapshot();
    let started = Instant::now();
    let output = emulator.first().run(|| command.args(row.options).output())?;
    let seconds = started.elapsed().as_secs_f64();
    ensure!(output.status.success(), "{command:?}: {output:?}");
    let after = emulator.snapshot();
    let wire_bytes = after.there.since(&before.there).bytes + after.back.since(&before.back).bytes;
    shell(directory, "diff -rq --no-dereference s t")?;
    let writes = written()?
        .zip(written_before)
        .map(|(after, before)| format!(", {:.2} MB written", (after - before) as f64 / 1e6));
    Ok(format!("{:.2} MB on the wire, {seconds:.2} s{}", wire_bytes as f64 / 1e6, writes.unwrap_or_default()))
}

/// A loop device, which is detached when it is dropped.
struct Volume(PathBuf);

impl Volume {
    fn over(directory: &Path, image: &str) -> Result<Self> {
        Ok(Self(shell(directory, &format!("losetup --find --show {image}"))?.trim().into()))
    }

    /// The seventh field of `stat` counts sectors (Documentation/block/stat.rst).
    fn written_bytes(&self) -> Result<u64> {
        let stat =
            std::fs::read_to_string(Path::new("/sys/block").join(self.0.strip_prefix("/dev")?).join("stat"))?;
        Ok(stat.split_whitespace().nth(6).context("no count of sectors")?.parse::<u64>()? * 512)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if !Command::new("losetup").arg("--detach").arg(&self.0).status().is_ok_and(|status| status.success())
        {
            eprintln!("bench sync: {} is still attached", self.0.display());
        }
    }
}

fn shell(directory: &Path, script: &str) -> Result<String> {
    let mut command = Command::new("sh");
    command.arg("-ec").arg(format!("{FUNCTIONS}\n{script}")).current_dir(directory);
    let output = command.env("MIB", setting("DWCP_BENCH_IMAGE_MIB", 3072).to_string()).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// `edit FILE COUNT` rewrites random pages.
const FUNCTIONS: &str = "
    noise() { head -c $1 /dev/urandom; }
    seed() { cp -aT s old; }
    edit() {
        for page in $(shuf -n $2 -i 0-$(($(stat -c %s $1) / 4096 - 1))); do
            dd if=/dev/urandom of=$1 bs=4k count=1 seek=$page conv=notrunc status=none
        done
    }";
const DSL: Route =
    Route { name: "50 Mbit/s 30 ms", link: Some("rate=50mbit,delay=15ms"), is_filtered: false };
const ROWS: [Row; 7] = [
    Row {
        name: "renamed",
        route: &DSL,
        script: "mkdir s/a; for n in $(seq 60); do noise 500000 > s/a/$n; done; seed; mv s/a s/b",
        options: &["--delete"],
    },
    Row {
        name: "rotated",
        route: &DSL,
        script: "for n in $(seq 7); do noise 400${n}000 > s/log.$n; done; seed
                 for n in $(seq 6 -1 1); do mv s/log.$n s/log.$((n + 1)); done; noise 1M > s/log.1",
        options: &[],
    },
    Row {
        name: "dated",
        route: &DSL,
        script: "noise 32M > s/dump-0101; seed; cp s/dump-0101 s/dump-0102; edit s/dump-0102 80",
        options: &[],
    },
    Row {
        name: "clones",
        route: &DSL,
        script: "noise 8M > s/0; for n in 1 2 3 4; do cp s/0 s/$n; edit s/$n 20; done",
        options: &[],
    },
    Row { name: "compressed", route: &WAN, script: "cp -aT /usr/include s", options: &["-z"] },
    Row {
        name: "volume",
        route: &LAN,
        script: "noise ${MIB}M > s/image; seed; edit s/image $((MIB * 256 / 500))",
        options: &["-I", "--copy-devices", "--write-devices"],
    },
    Row {
        name: "shifted",
        route: &LAN,
        script: "noise ${MIB}M > old/image; (head -c $((MIB / 10))M; noise 1000; cat) < old/image > s/image",
        options: &[],
    },
];
