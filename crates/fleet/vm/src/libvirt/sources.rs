//! What a pass reads at the source, and where it arrives.
use super::export::{Export, Server};
use super::stage::Names;
use super::{Host, PathMap, backup, checkpoint, files, plan};
use crate::Problem;
use crate::decide::{Plan, Stage};
use crate::record::{FileKind, GuestFile};

/// One file of a pass.
pub struct Transfer {
    /// The frozen file at the source, or the name of `export`.
    pub source: String,
    /// The disk as the guest sees it. Without it, the file itself is sent.
    pub export: Option<Export>,
    /// The form that the destination has yet to prepare, because only the freeze has decided it.
    pub stage: Option<Stage>,
    /// The stage at the destination.
    pub destination: String,
}

impl Host {
    /// The stages that a pass would probably write. A login must name them before the checks can run.
    #[must_use]
    pub fn likely_stages(&self, maps: &[PathMap]) -> Vec<String> {
        // The checks report the cause of a failure, and a guest that has left has nothing to send.
        let Ok(Some(domain)) = self.programs.domain(&self.guest) else { return Vec::new() };
        let listed =
            self.programs.persistent_xml(&domain.uuid).and_then(|xml| files::list(&self.programs, &xml));
        let guest = listed.unwrap_or_default();
        self.stages(&Vec::from_iter(guest.files.iter().map(|file| plan::mapped(&guest, file, maps))))
    }

    /// The stages of these files at the destination, in each form.
    #[must_use]
    pub fn stages(&self, far_files: &[GuestFile]) -> Vec<String> {
        let names = far_files.iter().map(|file| Names::of(&self.directory, file));
        names.flat_map(|names| [names.whole, names.content]).collect()
    }

    /// Opens the frozen version of the plan's file with this index.
    ///
    /// # Errors
    /// The disk cannot be read, or its backup has ended.
    pub fn transfer(&self, plan: &Plan, index: usize) -> Result<Transfer, Problem> {
        let (near, far) = (&plan.near.files[index], &plan.far.files[index]);
        let export = if near.is_disk() { self.export(plan, near, far)? } else { None };
        let changes = export.as_ref().and_then(Export::changes);
        let stage = changes.map_or_else(|| plan.whole_stage(far), |changes| Stage::Changes(changes.to_vec()));
        let Names { whole, content, .. } = Names::of(&self.directory, far);
        let is_copied = !near.is_disk() && plan.shape.is_active;
        Ok(Transfer {
            source: if is_copied { self.directory.copy(near) } else { near.path.clone() },
            export,
            destination: if stage == Stage::File { whole } else { content },
            stage: plan.has_basis(&near.target).then_some(stage),
        })
    }

    fn export(&self, plan: &Plan, near: &GuestFile, far: &GuestFile) -> Result<Option<Export>, Problem> {
        let (programs, record) = (&self.programs, self.record()?);
        // An export would only slow the reading of a raw device, which has no holes to skip.
        let is_raw_device = near.kind == FileKind::Device && near.format == "raw";
        let (server, mut bitmap) = if plan.shape.is_active && !record.has_overlays {
            let job = backup::job(self, &record).ok_or_else(|| Problem::failure("the backup has ended"))?;
            job.export(&near.target)?
        } else if is_raw_device && far.format == "raw" || plan.verbatim.contains(&near.target) {
            return Ok(None);
        } else {
            let mut bitmap = None;
            if let Some(basis) = &plan.basis
                && plan.has_basis(&near.target)
                && checkpoint::is_intact_in(programs, near, &basis.name)?
            {
                bitmap = Some(basis.name.clone());
            }
            (Server::reading(programs, near, bitmap.as_deref())?, bitmap)
        };
        // The disk may have been resized between the checks and the freeze.
        if bitmap.is_some()
            && plan::tracked(near, &plan::image(self, near)?).is_none_or(|now| !plan.tracked.contains(&now))
        {
            bitmap = None;
        }
        Export::open(programs, server, bitmap.as_deref()).map(Some)
    }
}
