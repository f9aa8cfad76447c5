//! Copies a tree through scanner and receiver in one thread, without a network, to compare its cost with `cp -r`:
//! `cargo run --release -p dwcp-fstree --example tree_copy -- SOURCE DESTINATION`.
use dwcp_fstree::{
    Base, Capabilities, Job, Limits, Opening, Plan, Receiver, Request, Resources, Rights, Root, ScanPlan,
    Scanner, Source, Transfer,
};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let (Some(source), Some(destination)) = (arguments.next(), arguments.next()) else {
        anyhow::bail!("usage: tree_copy SOURCE DESTINATION");
    };
    let source = Source { base: Base::Local, path: source.as_bytes().to_vec() };
    let request = Request::default();
    let scan_plan = ScanPlan::resolve(&request, 1, 1).map_err(anyhow::Error::msg)?;
    let mut scanner = Scanner::new(vec![source], scan_plan, Limits::default());
    let root = Root::Local { destination: destination.as_bytes().to_vec() };
    let job = Job::Transfer(Transfer { attempt: 1, ..Transfer::default() });
    let plan = Plan::resolve(&request, &job, Rights::Operator, Capabilities::of_process())
        .map_err(anyhow::Error::msg)?;
    let mut receiver = Receiver::open(root, plan, Resources { tag: *b"treecopy", ..Resources::default() })?;
    let mut pack = vec![0; 512 << 10];
    let (mut packs, mut dir_metadata_list) = (0, false);
    loop {
        let filled =
            if dir_metadata_list { scanner.fill_dir_metadata(&mut pack) } else { scanner.fill(&mut pack) };
        packs += 1;
        let unpacked = receiver.unpack(&pack[..filled.length])?;
        for failure in &unpacked.failures {
            eprintln!("{}", failure.text());
        }
        for opened in unpacked.opened {
            let found = filled.objects.iter().find(|found| found.object == opened.object);
            if let (Some(found), Opening::Write(file)) = (found, opened.opening) {
                found.content.copy_to(&mut File::from(file.file.try_clone()?), found.size)?;
                receiver.commit(opened.object)?;
            }
        }
        if filled.end && dir_metadata_list {
            break;
        }
        dir_metadata_list |= filled.end;
    }
    let totals = receiver.finish()?;
    println!("{packs} packs, {totals:?}");
    Ok(())
}
