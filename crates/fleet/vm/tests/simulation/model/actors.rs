//! What other programs do to a host, as far as libvirt lets them.
use dwcp_testkit::guests::sequence::Actor;
use dwcp_vm::decide::State;
use dwcp_vm::record::Role;

use super::World;
use super::files::{File, Writes};

impl World {
    pub(crate) fn act(&mut self, index: usize, actor: Actor) {
        self.note(|| format!("  {index}: {actor:?}"));
        self.names += 1;
        let (host, name) = (&mut self.hosts[index], self.names);
        let Some(tops) = host.tops().cloned() else { return };
        let has_backup = host.process.as_ref().is_some_and(|process| process.backup.is_some());
        // A transient domain forgets its disks when it stops, whatever DWCP does.
        let may_attach = !host.is_migrating && host.stored.is_some() && host.saved.is_none();
        let may_change = may_attach && !has_backup;
        // The disks of a copy that has not been released are not the guest's yet.
        let is_arriving = host.record.as_ref().is_some_and(|record| matches!(record.role, Role::Arriving(_)));
        match actor {
            Actor::Snapshot if may_change => {
                for top in tops.values() {
                    let overlay = format!("{}.{name}", &top[..1]);
                    host.files.add_overlay(&overlay, top);
                    host.switch(top, &overlay);
                }
            }
            Actor::Commit | Actor::ShallowCommit if may_change && host.process.is_some() => {
                for top in tops.values() {
                    let chain = host.files.chain(top);
                    let base =
                        if actor == Actor::Commit { chain.last() } else { chain.get(1) }.unwrap_or(top);
                    host.files.commit(top, base);
                    host.switch(top, base);
                }
            }
            Actor::Attach if may_attach && !is_arriving => {
                let target = char::from(b'a' + self.acknowledged.len() as u8).to_string();
                host.files.put(&target, File::default());
                self.acknowledged.insert(target.clone(), Writes::default());
                host.process
                    .iter_mut()
                    .for_each(|process| drop(process.tops.insert(target.clone(), target.clone())));
                host.stored
                    .iter_mut()
                    .for_each(|stored| drop(stored.tops.insert(target.clone(), target.clone())));
            }
            Actor::Detach if may_change && !is_arriving && tops.len() > 1 => {
                let (target, top) = tops.last_key_value().unwrap();
                host.process.iter_mut().for_each(|process| drop(process.tops.remove(target)));
                host.stored.iter_mut().for_each(|stored| drop(stored.tops.remove(target)));
                self.detached.push((index, target.clone(), top.clone()));
            }
            Actor::Start => drop(host.start()),
            Actor::Stop => host.process = None,
            Actor::RunBriefly if host.start().is_ok() => {
                self.advance();
                self.hosts[index].process = None;
            }
            Actor::ManagedSave if may_change && host.state() != Some(State::Off) => {
                host.saved = host.process.take()
            }
            Actor::Edit => host.stored.iter_mut().for_each(|stored| stored.text = name.to_string()),
            _ => {}
        }
    }

    /// Someone overwrites or deletes the first disk of a standby.
    pub(crate) fn damage_standby(&mut self, index: usize, deletes: bool) {
        let host = &mut self.hosts[index];
        let is_at_rest =
            |record: &&dwcp_vm::record::Record| record.role == Role::Standby && record.stamps.is_some();
        let Some(record) = host.record.as_ref().filter(is_at_rest) else { return };
        let path = record.layout.files[0].path.clone();
        if deletes {
            host.files.all.remove(&path);
        } else {
            host.files.put(&path, File { is_torn: true, ..File::default() });
        }
    }
}
