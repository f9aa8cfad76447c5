//! Performs the outputs of a simulated core. Each takes some time, in which the node may crash.
use std::io::ErrorKind;

use dwcp_member::ports::{FileChange, FileRequest};
use dwcp_member::{Input, Output};

use super::{World, cluster, dataplane, hooks};

pub(super) fn perform(world: &mut World, index: usize, output: Output) {
    match output {
        Output::Write(write, _, reply) => cluster::write(world, index, write, reply),
        Output::Call(call, reply) => cluster::call(world, index, call, reply),
        Output::SetParts(parts) => dataplane::declare(world, index, parts),
        Output::Query(query) => world.dataplane().query(world, index, *query),
        Output::SetPartners(key, upstream) => world.dataplane().set_partners(world, index, key, upstream),
        Output::Hook(run, reply) => hooks::run(world, index, &run, reply),
        // The delay is fixed, so that the requests keep their sequence.
        Output::File(request) => world.after(index, 20..21, move |world| access_files(world, index, request)),
        Output::Compute(work) => {
            let completion = work();
            world.after(index, 1..20, move |world| world.give(index, Input::Completed(completion)));
        }
        Output::Audit(entry) => {
            world.trace(format_args!("n{index}: order {:?}: {}", entry.order, entry.detail))
        }
        Output::Preconnect(_) | Output::InhibitStop(_) | Output::Failed(_) | Output::PlacementError(_) => {}
    }
}

fn access_files(world: &mut World, index: usize, request: FileRequest) {
    let node = &world.nodes[index];
    let completion = match request {
        FileRequest::Read(path, reply) => reply.with(Ok(node.files.get(&path).cloned())),
        FileRequest::ReadDirectory(directory, limit, reply) => {
            let prefix = directory + "/";
            let files = node
                .files
                .iter()
                .filter_map(|(path, bytes)| Some((path.strip_prefix(&prefix)?.to_owned(), bytes.clone())));
            reply.with(files.take(limit).collect())
        }
        FileRequest::Change(_, reply) if node.is_full => reply.with(Err(ErrorKind::StorageFull.into())),
        FileRequest::Change(changes, reply) => {
            for change in changes {
                let files = &mut world.nodes[index].files;
                match change {
                    FileChange::Replace(path, bytes) => drop(files.insert(path, bytes)),
                    FileChange::Remove(path) => drop(files.remove(&path)),
                    FileChange::RemoveDirectory(directory) => {
                        files.retain(|path, _| !path.starts_with(&directory))
                    }
                }
                if !world.survives_durable_step(index) {
                    return;
                }
            }
            reply.with(Ok(()))
        }
    };
    world.give(index, Input::Completed(completion));
}
