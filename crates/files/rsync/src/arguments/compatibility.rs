//! The names that the command knows only because rsync has them. They add no option to [`dwcp_abi::options`].
use dwcp_abi::options::{Opt, Row, SEND, SYNC, switch, value};

/// Further names of options, and options of `sync` that have no effect on `send` and `fetch`.
pub(super) const SYNONYMS: &[Row] = &[
    switch("ignore-non-existing").means(&[Opt::Existing]),
    switch("delete-delay").means(&[Opt::Delete, Opt::DeleteAfter]),
    switch("delete-during").means(&[Opt::Delete, Opt::DeleteBefore]),
    switch("del").means(&[Opt::Delete, Opt::DeleteBefore]),
    switch("human-readable").means(&[Opt::HumanReadable]).of(SEND),
    value("log-format", "FORMAT").means(&[Opt::OutFormat]).of(SYNC),
    switch("no-v").means(&[Opt::NotVerbose]).of(SYNC),
    value("time-limit", "MINUTES").means(&[Opt::StopAfter]).of(SYNC),
    value("cc", "NAME").means(&[Opt::ChecksumChoice]),
    switch("protect-args").means(&[Opt::SecludedArgs]),
    switch("mkpath").of(SEND),
    switch("partial").of(SEND),
    switch("P partial-and-progress").of(SEND),
    switch("super").of(SEND),
    switch("z compress").of(SEND).help("Not needed: data is compressed whenever that is faster"),
];

/// Options that cannot change a result. The help gives the reason, and an end-to-end test runs each one that it lists.
pub(super) const IGNORED: &[Row] = &[
    switch("old-compress").help(COMPRESSION),
    switch("new-compress").help(COMPRESSION),
    value("compress-choice", "NAME").help(COMPRESSION),
    value("zc", "NAME").help(COMPRESSION),
    value("compress-level", "NUMBER").help(COMPRESSION),
    value("zl", "NUMBER").help(COMPRESSION),
    value("compress-threads", "NUMBER").help(COMPRESSION),
    value("zt", "NUMBER").help(COMPRESSION),
    value("skip-compress", "LIST").help(COMPRESSION),
    value("B block-size", "NUMBER").help(DELTAS),
    value("checksum-seed", "NUMBER").help(DELTAS),
    switch("y fuzzy").help("Similar files are always looked for"),
    switch("inc-recursive").help(FILE_LIST),
    switch("i-r").help(FILE_LIST),
    switch("qsort").help(FILE_LIST),
    value("max-alloc", "SIZE").help("All buffers have fixed limits"),
    value("protocol", "VERSION").help("The nodes use their own protocol"),
    value("address", "ADDRESS").help(DAEMON),
    value("sockopts", "OPTIONS").help(DAEMON),
    switch("motd").help(DAEMON),
    value("outbuf", "MODE").help("The output is never buffered"),
    switch("blocking-io").help("The remote shell always gets blocking pipes"),
    switch("fsync").help("Every file is flushed before it gets its name"),
    switch("open-noatime").help("Files are always read with O_NOATIME if that is permitted"),
    switch("preallocate").help("It changes only where a file's blocks are stored"),
];

const COMPRESSION: &str = "Compression is lossless, and is used whenever it is faster";
const DELTAS: &str = "Deltas only save traffic, and their result is verified";
const FILE_LIST: &str = "There is no separate file list";
const DAEMON: &str = "It applies only to an rsync daemon";

/// Options of rsync that DWCP cannot honour, each with the reason or the alternative.
#[rustfmt::skip]
pub(super) const REFUSED: &[(&str, Option<char>, &str)] = &[
    ("crtimes", Some('N'), "creation times are not preserved"),
    ("munge-links", None, "links are sent as they are; the receiver never follows them"),
    ("delete-missing-args", None, "use --delete on the directory that held them"),
    ("iconv", None, "names are transferred as bytes"),
    ("port", None, "DWCP does not talk to rsync daemons; for ssh use -e 'ssh -p PORT'"),
    ("password-file", None, "DWCP does not talk to rsync daemons; use ssh or a configured peer"),
    ("contimeout", None, "use --timeout"),
    ("daemon", None, "run `dwcp server`"),
    ("write-batch", None, "use `dwcp replicate` to update many hosts"),
    ("only-write-batch", None, "use `dwcp replicate` to update many hosts"),
    ("read-batch", None, "use `dwcp replicate` to update many hosts"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_that_sync_ignores_has_a_reason() {
        for row in crate::arguments::parser::rows(SYNC).filter(|row| row.sets.is_empty()) {
            assert!(!row.help.is_empty(), "--{}", row.long);
        }
    }
}
