//! A block device for the benchmarks that copy volumes.
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// The path of a loop device, which is detached on drop.
pub struct Volume(pub PathBuf);

impl Volume {
    /// Attaches an image.
    pub fn over(image: &Path) -> Result<Self> {
        let output = Command::new("losetup").args(["--find", "--show"]).arg(image).output()?;
        ensure!(output.status.success(), "losetup: {output:?}");
        Ok(Self(String::from_utf8(output.stdout)?.trim().into()))
    }

    /// The seventh field of `stat` counts sectors (Documentation/block/stat.rst).
    pub fn written_bytes(&self) -> Result<u64> {
        let stat =
            std::fs::read_to_string(Path::new("/sys/block").join(self.0.strip_prefix("/dev")?).join("stat"))?;
        Ok(stat.split_whitespace().nth(6).context("no count of sectors")?.parse::<u64>()? * 512)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if !Command::new("losetup").arg("--detach").arg(&self.0).status().is_ok_and(|status| status.success())
        {
            eprintln!("{} is still attached", self.0.display());
        }
    }
}
