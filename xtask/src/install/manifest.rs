//! The list of installed files and their locations, used by `install` and `install --uninstall`.
use std::path::{Path, PathBuf};

use crate::dashboards::{self, Form};
use crate::remote;

/// The location of an installation.
#[derive(Debug)]
pub(super) struct Layout {
    /// Prepended to every path; `/` unless a package or a test is staged.
    pub(super) root: PathBuf,
    /// `/usr`, `/usr/local`, `/opt/dwcp`.
    pub(super) prefix: PathBuf,
    /// Whether the daemons are next to the command, as they are in the tarball.
    pub(super) is_flat: bool,
}

impl Layout {
    /// The usual layout below `prefix`.
    pub(super) fn new(root: impl Into<PathBuf>, prefix: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), prefix: prefix.into(), is_flat: false }
    }

    /// The directory for programs that the operator does not run directly.
    pub(super) fn libexec(&self) -> PathBuf {
        self.prefix.join(if self.is_flat { "bin" } else { "libexec/dwcp" })
    }

    /// Architecture-independent files: completions, manual pages and examples.
    pub(super) fn share(&self) -> PathBuf {
        self.prefix.join("share")
    }

    pub(super) fn manual_pages(&self) -> PathBuf {
        self.share().join("man/man1")
    }

    /// A directory in zsh's default search path. Packages under /usr use a separate one.
    fn zsh_completions(&self) -> PathBuf {
        let is_package = self.prefix == Path::new("/usr");
        self.share().join("zsh").join(if is_package { "vendor-completions" } else { "site-functions" })
    }

    /// An absolute path of the installation, below the root.
    pub(super) fn on_disk(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Whether this is the running system, in which case systemd must be notified.
    pub(super) fn is_this_system(&self) -> bool {
        self.root == Path::new("/")
    }

    /// systemd searches /usr/lib and /etc, so other prefixes install these files in /etc.
    fn system(&self, kind: &str) -> PathBuf {
        let base = if self.prefix == Path::new("/usr") { "/usr/lib" } else { "/etc" };
        Path::new(base).join(kind)
    }
}

/// Where a file comes from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Content {
    /// A file from the release build.
    Built(&'static str),
    /// A file from the release build that may be missing.
    Optional(&'static str),
    /// A file that the `dwcp` command generates.
    Generated(&'static str),
    /// A symlink that provides an earlier command name.
    Link(&'static str),
    /// A file from the workspace. It is not installed if the target already exists.
    Default(&'static str),
    /// A file from the workspace, which may be an image.
    Document(&'static str),
    /// A file from the workspace, in which `@libexec@`, `@bin@` and `@share@` are replaced.
    Template(&'static str),
    /// A Grafana dashboard.
    Dashboard(&'static str, Form),
}

/// One file of the installation.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) content: Content,
    /// The absolute path of the installed file, without [`Layout::root`].
    pub(super) target: PathBuf,
    pub(super) mode: u32,
}

/// Every file except the manual pages, whose names `dwcp` generates.
pub(super) fn items(layout: &Layout) -> Vec<Item> {
    let share = layout.share();
    let units = layout.system("systemd/system");
    let item = |content, target, mode| Item { content, target, mode };
    let mut items = vec![
        item(Content::Built("dwcp"), layout.prefix.join("bin/dwcp"), 0o755),
        item(Content::Built("dwcp-control"), layout.libexec().join("dwcp-control"), 0o755),
        item(Content::Built("dwcp-dataplane"), layout.libexec().join("dwcp-dataplane"), 0o755),
        // `dist` always builds the trainer, and `install` does so on request.
        item(Content::Optional("dwcp-train"), layout.libexec().join("dwcp-train"), 0o755),
        item(Content::Optional("dwcp-ebpf.o"), layout.libexec().join("dwcp-ebpf.o"), 0o644),
        item(Content::Generated("bash"), share.join("bash-completion/completions/dwcp"), 0o644),
        item(Content::Generated("zsh"), layout.zsh_completions().join("_dwcp"), 0o644),
        item(Content::Generated("fish"), share.join("fish/vendor_completions.d/dwcp.fish"), 0o644),
        item(Content::Default("configs/dwcp.yaml"), PathBuf::from("/etc/dwcp/config.yaml"), 0o640),
        item(Content::Template("systemd/owners.conf"), share.join("doc/dwcp/examples/owners.conf"), 0o644),
        item(
            Content::Template("systemd/dwcp.sysusers"),
            layout.system("sysusers.d").join("dwcp.conf"),
            0o644,
        ),
        item(
            Content::Template("systemd/dwcp.tmpfiles"),
            layout.system("tmpfiles.d").join("dwcp.conf"),
            0o644,
        ),
        item(Content::Template("systemd/dwcp.sysctl"), layout.system("sysctl.d").join("60-dwcp.conf"), 0o644),
        item(
            Content::Template("systemd/dwcp.modules"),
            layout.system("modules-load.d").join("dwcp.conf"),
            0o644,
        ),
    ];
    // Only `dist` builds these.
    for (_, name) in remote::PROGRAMS {
        items.push(item(Content::Optional(name), layout.libexec().join(name), 0o755));
    }
    for name in LEGACY_NAMES {
        items.push(item(Content::Link("dwcp"), layout.prefix.join("bin").join(name), 0o777));
    }
    for &source in DOCUMENTS {
        items.push(item(Content::Document(source), share.join("doc/dwcp").join(source), 0o644));
    }
    for (source, name) in UNITS {
        items.push(item(Content::Template(source), units.join(name), 0o644));
    }
    for source in SAMPLES {
        items.push(item(Content::Template(source), share.join("dwcp").join(source), 0o644));
    }
    for name in dashboards::NAMES {
        for form in Form::ALL {
            let target = share.join("dwcp").join(form.directory()).join(name);
            items.push(item(Content::Dashboard(name, form), target, 0o644));
        }
    }
    items
}

/// The files of the tarball. Their targets are relative to its top directory, and `layout` is where they are meant to be
/// copied.
pub(super) fn tarball_items(layout: &Layout) -> Vec<Item> {
    let moves = [
        (layout.prefix.join("bin"), "bin"),
        (layout.share().join("dwcp"), ""),
        (layout.share().join("doc/dwcp"), "doc"),
        (PathBuf::from("/etc/systemd"), "systemd"),
        (PathBuf::from("/etc/sysusers.d"), "sysusers.d"),
        (PathBuf::from("/etc/tmpfiles.d"), "tmpfiles.d"),
        (PathBuf::from("/etc/sysctl.d"), "sysctl.d"),
        (PathBuf::from("/etc/modules-load.d"), "modules-load.d"),
    ];
    let moved = |item: Item| {
        let below =
            |entry: &(PathBuf, &str)| Some(Path::new(entry.1).join(item.target.strip_prefix(&entry.0).ok()?));
        Some(Item { target: moves.iter().find_map(below)?, ..item })
    };
    let production = Item {
        content: Content::Template("configs/dwcp.production.yaml"),
        target: "configs/production.yaml".into(),
        mode: 0o644,
    };
    items(layout).into_iter().filter_map(moved).chain([production]).collect()
}

/// The sample configurations. Only `/etc/dwcp/config.yaml` is active, so the search order is never ambiguous.
const SAMPLES: [&str; 3] = ["configs/dwcp.yaml", "configs/dwcp.staging.yaml", "configs/dwcp.production.yaml"];

/// Earlier command names that runbooks and scripts still use. `dwcp` dispatches on the name that it is called by.
const LEGACY_NAMES: [&str; 3] = ["dwcp-manager", "dwcp-api-server", "dwcp-config-validator"];

/// The manual's pages. They keep these relative paths below `share/doc/dwcp`, so that links from other pages, from
/// alerts and from the configuration still resolve.
pub(crate) const DOCUMENTS: &[&str] = &[
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "configs/grafana/dwcp-node.json",
    "configs/grafana/dwcp-staging-dashboard.json",
    "configs/grafana/dwcp-v3-deployment.json",
    "configs/grafana/dwcp-v3-overview.json",
    "configs/prometheus/dwcp.rules.yml",
    "docs/README.md",
    "docs/benchmarks.md",
    "docs/benchmarks/build.md",
    "docs/benchmarks/consensus.md",
    "docs/benchmarks/control.md",
    "docs/benchmarks/deadlines.md",
    "docs/benchmarks/delta.md",
    "docs/benchmarks/ebpf.md",
    "docs/benchmarks/files.md",
    "docs/benchmarks/fleet.md",
    "docs/benchmarks/learning.md",
    "docs/benchmarks/local.md",
    "docs/benchmarks/paths.md",
    "docs/benchmarks/peers.svg",
    "docs/benchmarks/rdma.md",
    "docs/benchmarks/rollout.md",
    "docs/benchmarks/site.svg",
    "docs/benchmarks/soak.md",
    "docs/benchmarks/ssh.md",
    "docs/benchmarks/stages.svg",
    "docs/benchmarks/tunnels.md",
    "docs/benchmarks/varying.svg",
    "docs/benchmarks/vm.md",
    "docs/benchmarks/wan.md",
    "docs/causes.md",
    "docs/compatibility.md",
    "docs/concepts.md",
    "docs/configuration.md",
    "docs/design/cluster.md",
    "docs/design/consensus.md",
    "docs/design/control.md",
    "docs/design/delta.md",
    "docs/design/ebpf.md",
    "docs/design/guests.md",
    "docs/design/member.md",
    "docs/design/non-voters.md",
    "docs/design/orders.md",
    "docs/design/paths.md",
    "docs/design/placement.md",
    "docs/design/predictor.md",
    "docs/design/rate-control.md",
    "docs/design/releases.md",
    "docs/design/reuse.md",
    "docs/design/routes.md",
    "docs/design/scheduling.md",
    "docs/design/security.md",
    "docs/design/selector.md",
    "docs/design/storage.md",
    "docs/design/temporary.md",
    "docs/design/traces.md",
    "docs/design/trees.md",
    "docs/design/tunnels.md",
    "docs/design/watch.md",
    "docs/design/window.md",
    "docs/design/wire-protocol.md",
    "docs/design/worker.md",
    "docs/design/yielding.md",
    "docs/fleet.png",
    "docs/glossary.md",
    "docs/guarantees.md",
    "docs/guide/api.md",
    "docs/guide/backup.md",
    "docs/guide/bandwidth.md",
    "docs/guide/cluster.md",
    "docs/guide/compression.md",
    "docs/guide/confirm.md",
    "docs/guide/containers.md",
    "docs/guide/deadlines.md",
    "docs/guide/filters.md",
    "docs/guide/fleet.md",
    "docs/guide/hooks.md",
    "docs/guide/install.md",
    "docs/guide/learning.md",
    "docs/guide/nat.md",
    "docs/guide/operations.md",
    "docs/guide/page.md",
    "docs/guide/pairing.md",
    "docs/guide/paths.md",
    "docs/guide/placement.md",
    "docs/guide/proofs.md",
    "docs/guide/rdma.md",
    "docs/guide/releases.md",
    "docs/guide/rollout.md",
    "docs/guide/schedules.md",
    "docs/guide/security.md",
    "docs/guide/snapshots.md",
    "docs/guide/storage.md",
    "docs/guide/sync.md",
    "docs/guide/transfers.md",
    "docs/guide/tuning.md",
    "docs/guide/tunnels.md",
    "docs/guide/upgrade.md",
    "docs/guide/validation.md",
    "docs/guide/vm.md",
    "docs/guide/watch.md",
    "docs/limits.md",
    "docs/models/allocator.md",
    "docs/models/compression.md",
    "docs/models/predictor.md",
    "docs/openapi.json",
    "docs/options.md",
    "docs/recipes/btrfs-send.md",
    "docs/recipes/databases.md",
    "docs/recipes/hourly-standby.md",
    "docs/recipes/lvm-snapshot.md",
    "docs/recipes/migration.md",
    "docs/recipes/nightly-backup.md",
    "docs/recipes/shop-releases.md",
    "docs/recipes/stuck-or-slow.md",
    "docs/recipes/two-uplinks.md",
    "docs/recipes/vm-disk.md",
    "docs/reference/cluster.md",
    "docs/reference/compression.md",
    "docs/reference/data-sets.md",
    "docs/reference/deadlines.md",
    "docs/reference/installation.md",
    "docs/reference/orders.md",
    "docs/reference/paths.md",
    "docs/reference/releases.md",
    "docs/reference/storage.md",
    "docs/reference/sync.md",
    "docs/reference/transfers.md",
    "docs/reference/tunnels.md",
    "docs/reference/vm.md",
    "docs/reference/watch.md",
    "docs/rsync-differences.md",
    "docs/runbook.md",
    "docs/testing.md",
    "docs/tutorial.md",
];

const UNITS: [(&str, &str); 6] = [
    ("systemd/dwcp.service", "dwcp.service"),
    ("systemd/dwcp-manager.service", "dwcp-manager.service"),
    ("systemd/dwcp-dataplane.service", "dwcp-dataplane.service"),
    ("systemd/dwcp-reload@.service", "dwcp-reload@.service"),
    ("systemd/dwcp-reload@.socket", "dwcp-reload@.socket"),
    ("systemd/dwcp.slice", "dwcp.slice"),
];

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::shell;

    #[test]
    fn the_whole_manual_is_installed() {
        let root = shell::root();
        let mut pending = vec![root.join("docs")];
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|end| end == "md" || end == "svg" || end == "json") {
                let is_listed = DOCUMENTS.iter().any(|document| root.join(document) == path);
                assert!(is_listed, "add {} to DOCUMENTS", path.display());
            }
        }
        for document in DOCUMENTS {
            assert!(root.join(document).is_file(), "{document} does not exist");
        }
    }
}
