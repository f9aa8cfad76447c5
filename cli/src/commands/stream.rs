//! `dwcp send - PEER:DEST/name` and `dwcp fetch PEER:SRC -`: streams one file from standard input, a pipe or a program,
//! or to standard output. The data flows between this process and the dataplane, and the transfer ends if the process
//! does.
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, stdin, stdout};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use dwcp_api::client::{StreamOrigin, Streaming};
use dwcp_api::{PathText, STREAM_PATH, TransferOptions, TransferRequest};
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::Pid;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::producer::{Producer, wait_for_success};
use crate::arguments::{Following, Job};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::progress::{self, Owner};
use crate::signals::Interrupts;

/// A source that this process reads.
#[derive(Debug, Clone, Copy)]
pub(super) enum Source<'a> {
    /// A file descriptor of this process, or a named pipe.
    Place(&'a OsStr),
    /// The output of a program, with its arguments.
    Program(&'a OsStr, &'a [OsString]),
}

impl Source<'_> {
    /// Opens the source or starts the program.
    fn open(self) -> Result<(File, Option<Producer>), CliError> {
        match self {
            Self::Place(place) => Ok((open(place)?, None)),
            Self::Program(program, arguments) => match Producer::start(program, arguments) {
                Ok((producer, file)) => Ok((file, Some(producer))),
                Err(error) => Err(CliError::usage(format!("{} cannot be started: {error}", self.shown()))),
            },
        }
    }

    fn shown(self) -> String {
        match self {
            Self::Place(name) => shown(name),
            Self::Program(name, _) => name.to_string_lossy().into_owned(),
        }
    }
}

/// Whether this process, not the daemon, reads a source. It does so for its own file descriptors, and for pipes, which
/// can have only one reader.
pub(super) fn is_read_here(source: &OsStr, options: &TransferOptions) -> bool {
    let is_pipe = || Path::new(source).metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    // With --specials, the daemon recreates the pipe at the peer instead.
    is_open_here(source) || !options.specials && is_pipe()
}

/// Whether a source names a descriptor of this process. The same name means something else in the daemon.
pub(super) fn is_open_here(source: &OsStr) -> bool {
    let mut places = [&b"/dev/fd/"[..], b"/proc/self/fd/"].into_iter();
    let number = places.find_map(|place| source.as_bytes().strip_prefix(place));
    is_standard_input(source)
        || number.is_some_and(|number| !number.is_empty() && number.iter().all(u8::is_ascii_digit))
}

fn is_standard_input(source: &OsStr) -> bool {
    [STREAM_PATH, "/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"].iter().any(|name| source == *name)
}

/// The name of a source in messages.
pub(super) fn shown(source: &OsStr) -> String {
    if is_standard_input(source) {
        "standard input".to_owned()
    } else {
        source.to_string_lossy().into_owned()
    }
}

/// The destination of a stream from `source`, which must include a file name.
pub(super) fn destination(source: &OsStr, path: PathText) -> Result<PathText, CliError> {
    if !path.as_bytes().ends_with(b"/") {
        return Ok(path);
    }
    let Some(name) = Path::new(source).file_name().filter(|_| !is_open_here(source)) else {
        return Err(CliError::usage(format!("'{path}' is a directory, and {} has no name", shown(source)))
            .with_hint(format!("add a destination file name, such as {path}backup.sql")));
    };
    let path = [path.as_bytes(), name.as_bytes()].concat();
    PathText::new(path).map_err(|error| CliError::usage(error.to_string()))
}

/// Starts a stream and waits until it finishes. `source` is `None` for a fetch.
pub(super) async fn run(
    context: &Context,
    request: &TransferRequest,
    job: &Job,
    source: Option<Source<'_>>,
) -> Result<Code, CliError> {
    if job.detach {
        return Err(CliError::usage("--detach: a stream ends with this command")
            .with_hint("run the command in the background from the shell instead"));
    }
    if job.idempotency_key.is_some() {
        return Err(CliError::usage("--idempotency-key: a stream cannot be replayed")
            .with_hint("send a file, or omit the key"));
    }
    let is_fetch = source.is_none();
    if is_fetch && (context.json || job.following.progress == crate::arguments::Progress::Json) {
        return Err(CliError::usage("cannot print JSON, because standard output carries the data"));
    }
    let client = context.client()?;
    let (ends, queries) = mpsc::channel(1);
    // Opening a pipe blocks until it has a writer. Open it before creating the transfer, while Ctrl-C still kills this
    // process.
    let (file, producer) = source.map(Source::open).transpose()?.unzip();
    // Dropping this terminates the program on every return path.
    let producer = producer.flatten();
    let input = file.map(|file| Input { file, ends, program: producer.as_ref().map(Producer::pid) });
    watch_interrupts(queries)?;
    let mut interrupts = Interrupts::new()?;
    let started = async {
        match input {
            Some(input) => {
                let origin = input.origin().map_err(|error| broken(source, &error))?;
                client.bring_with(request, input, origin).await.map_err(CliError::from)
            }
            None => client.take_into_file(request, output()?).await.map_err(CliError::from),
        }
    };
    let (transfer, streaming) = tokio::select! {
        // Check for signals first, because the code that follows the transfer sees only signals that arrive later.
        biased;
        // A transfer that no client attaches to ends by itself.
        code = interrupts.next() => return Ok(code),
        started = started => started?,
    };
    let following = Following { cancel_on_interrupt: true, ..job.following };
    let context = if is_fetch { &context.with_stdout_taken() } else { context };
    match progress::run(context, client, transfer.id, following, Owner::Command).await {
        Ok(code) => end(streaming, code, source).await,
        // With JSON output, a failed transfer is reported as an error.
        Err(failure) if failure.code == Code::General => {
            Err(failed_here(streaming).map_or(failure, |error| broken(source, &error)))
        }
        Err(failure) => Err(failure),
    }
}

/// Finishes a stream. A fetch is complete only after its data is written. A local error that ended the transfer is
/// reported as the cause.
async fn end(streaming: Streaming, code: Code, source: Option<Source<'_>>) -> Result<Code, CliError> {
    let error = match code {
        Code::Ok if source.is_none() => {
            let mut interrupts = Interrupts::new()?;
            tokio::select! {
                written = streaming.end() => written.err(),
                code = interrupts.next() => return Ok(code),
            }
        }
        Code::Ok | Code::Interrupted | Code::Terminated => None,
        _ => failed_here(streaming),
    };
    match error {
        Some(error) => Err(broken(source, &error)),
        None => Ok(code),
    }
}

/// The local error, if any. A closed standard output is excluded, because the transfer already reports it.
fn failed_here(streaming: Streaming) -> Option<io::Error> {
    streaming.failure().filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
}

fn broken(source: Option<Source<'_>>, error: &io::Error) -> CliError {
    let place = source.map_or_else(|| "standard output".to_owned(), Source::shown);
    CliError::general(format!("{place}: {error}"))
}

/// Standard output without the line buffering of `print!`.
fn output() -> Result<File, CliError> {
    stdout().as_fd().try_clone_to_owned().map(File::from).map_err(|error| broken(None, &error))
}

/// Asks whether an end of file means that the data is complete. The reply is sent only if no interrupt caused it.
type EofQuery = oneshot::Sender<()>;

/// Watches for signals. Ctrl-C, systemd and timeout(1) also kill the writer of a pipe, and the resulting end of file
/// must not be mistaken for complete data.
fn watch_interrupts(mut queries: mpsc::Receiver<EofQuery>) -> Result<(), CliError> {
    let mut interrupts = Interrupts::new()?;
    tokio::spawn(async move {
        answer_until_interrupted(&mut interrupts, &mut queries).await;
        // After an interrupt, drop each query so that its sender sees a closed channel. A query left in the queue could
        // block the sender forever.
        while let Some(query) = queries.recv().await {
            drop(query);
        }
    });
    Ok(())
}

async fn answer_until_interrupted(interrupts: &mut Interrupts, queries: &mut mpsc::Receiver<EofQuery>) {
    loop {
        let query = tokio::select! {
            _ = interrupts.next() => return,
            Some(query) = queries.recv() => query,
        };
        // If this thread was descheduled, the runtime registers the signal in one iteration and delivers it in the
        // next.
        for _ in 0..2 {
            if timeout(SIGNAL_DELAY_MAX / 2, interrupts.next()).await.is_ok() {
                return;
            }
        }
        // If the receiver is gone, it needs no reply.
        let _ = query.send(());
    }
}

fn open(place: &OsStr) -> Result<File, CliError> {
    let file = if is_standard_input(place) {
        stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(place)
    };
    let file = file.and_then(|file| {
        let kind = file.metadata()?.file_type();
        if kind.is_block_device() {
            // Another host may have written to the device since this one cached it.
            posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        }
        if kind.is_dir() { Err(Errno::EISDIR.into()) } else { Ok(file) }
    });
    file.map_err(|error| CliError::usage(format!("{} cannot be read: {error}", shown(place))))
}

/// Reader for a source.
struct Input {
    file: File,
    ends: mpsc::Sender<EofQuery>,
    /// The process that writes the source, if known.
    program: Option<Pid>,
}

impl Input {
    fn origin(&self) -> io::Result<StreamOrigin> {
        let found = self.file.metadata()?;
        let mode = if found.is_file() {
            Some(found.mode() & 0o777)
        } else if found.file_type().is_block_device() {
            // A device's group bits are meant for a group such as `disk`, which its image does not get.
            Some(0o600)
        } else {
            None
        };
        Ok(StreamOrigin { mode, is_checked: self.program.is_some() })
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        if count > 0 {
            return Ok(count);
        }
        let ended = self.program.map_or(Ok(()), wait_for_success);
        let (query, answer) = oneshot::channel();
        let is_end = self.ends.blocking_send(query).is_ok() && answer.blocking_recv().is_ok();
        if is_end { ended.map(|()| 0) } else { Err(io::Error::other("interrupted")) }
    }
}

/// A signal to a process group reaches all members within microseconds, but a busy machine takes longer to schedule
/// them.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_needs_a_name() {
        let path = |text: &str| PathText::new(text).unwrap();
        let stdin = OsStr::new("-");
        assert_eq!(destination(stdin, path("in/dump")).unwrap(), path("in/dump"));
        assert!(destination(stdin, path("in/")).unwrap_err().hint.unwrap().contains("in/backup.sql"));
        assert_eq!(destination(OsStr::new("/tmp/pipe"), path("in/")).unwrap(), path("in/pipe"));
        let failure = destination(OsStr::new("/dev/fd/63"), path("in/")).unwrap_err();
        assert!(failure.message.contains("/dev/fd/63 has no name"), "{}", failure.message);
    }

    #[tokio::test]
    async fn end_of_file_after_an_interrupt_is_an_error() {
        for signal in [nix::sys::signal::Signal::SIGINT, nix::sys::signal::Signal::SIGTERM] {
            let (ends, queries) = mpsc::channel(1);
            let mut input = Input { file: File::open("/dev/null").unwrap(), ends, program: None };
            watch_interrupts(queries).unwrap();
            let read = tokio::task::spawn_blocking(move || (input.read(&mut [0]), input));
            let (count, mut input) = read.await.unwrap();
            assert_eq!(count.unwrap(), 0);
            nix::sys::signal::raise(signal).unwrap();
            let read = tokio::task::spawn_blocking(move || input.read(&mut [0]));
            assert_eq!(read.await.unwrap().unwrap_err().to_string(), "interrupted", "{signal}");
        }
    }
}
