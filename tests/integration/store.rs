// SPDX-License-Identifier: Apache-2.0

//! A node on the trait `Store` of raftlog/bindings/rust. It is a sum, with the protocol of examples/tally.c.
//! The variable STORE chooses: `memory` has streams, and `disk` a file, snapshots of files and concurrent queries.
//! With `service`, the second is opened without a `Program`, at the address in the first argument.
//!
//! | line | effect |
//! |---|---|
//! | `?wait` | The query makes the folder `waits`, and answers once there is a folder `go`. |
//! | `?panic`, `?error` | The query fails in this way. |
//! | `?forge` | The query panics with a message of two lines. |
//! | `?nested` | The query makes another one. |
//! | `666`, `667` | With `--bug true`, `apply` panics: for the first number once, for the second always. |

use raftguard::*;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::{env, fs, net::TcpStream, path::Path, process::ExitCode, thread, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(20);

type Ask = dyn Fn() -> Result<u64, Error> + Send;
static NESTED: Mutex<Option<Box<Ask>>> = Mutex::new(None);

struct Committed(Arc<AtomicU64>);

impl Reader for Committed {
    type Reply = u64;

    fn query(&self, question: &[u8]) -> io::Result<u64> {
        match question {
            b"panic" => panic!("in a query"),
            b"forge" => panic!("in a query{}forged", "\n\0"),
            b"error" => return Err(io::Error::new(ErrorKind::InvalidInput, "a bad question")),
            b"nested" => {
                let refusal = NESTED.lock().unwrap().as_ref().unwrap()().unwrap_err();
                return Err(io::Error::new(ErrorKind::InvalidInput, refusal));
            }
            b"wait" => {
                fs::create_dir_all("waits")?;
                while !Path::new("go").exists() {
                    thread::sleep(Duration::from_millis(5));
                }
            }
            _ => {}
        }
        Ok(self.0.load(SeqCst))
    }
}

#[derive(Default)]
struct Memory {
    sum: u64,
    committed: Arc<AtomicU64>,
}

impl Store for Memory {
    type Reply = u64;
    type Reader = Committed;
    type View = u64;
    type Snapshot = Stream;
    const ON_DISK: bool = false;

    fn open(_: &Path) -> io::Result<(Self, Position)> {
        let position = env::var_os("MISREPORT").map(|_| Position::ExistingData);
        Ok((Self::default(), position.unwrap_or(Position::None)))
    }
    fn apply(&mut self, command: &[u8]) -> io::Result<u64> {
        let amount = number(command)?;
        if matches!(amount, 666 | 667) && flag("bug") == Some(true) {
            assert!(amount == 666 && fs::create_dir("thrown").is_err());
        }
        self.sum += amount;
        Ok(self.sum)
    }
    fn commit(&mut self, _: Mark) -> io::Result<()> {
        self.committed.store(self.sum, SeqCst);
        Ok(())
    }
    fn digest(&self) -> u64 {
        self.sum
    }
    fn reader(&self) -> Committed {
        Committed(Arc::clone(&self.committed))
    }
    fn view(&mut self) -> io::Result<u64> {
        Ok(self.sum)
    }
    fn save(sum: &mut u64, to: &mut Stream) -> io::Result<()> {
        assert!(to.read_exact(&mut [0]).is_err());
        to.write_all(&sum.to_le_bytes())
    }
    fn load(&mut self, from: Option<&mut Stream>) -> io::Result<()> {
        self.replace(from.map_or(Ok(0), Self::digest_snapshot)?);
        Ok(())
    }
    fn digest_snapshot(from: &mut Stream) -> io::Result<u64> {
        assert!(from.write_all(&[0]).is_err());
        number(from)
    }
}

impl Memory {
    /// An earlier reader would go on seeing the old sum.
    fn replace(&mut self, sum: u64) {
        assert_eq!(Arc::strong_count(&self.committed), 1);
        *self = Self { sum, committed: Arc::new(sum.into()) };
        eprintln!("store: has {sum}");
    }
}

/// The file has the sum and then the mark.
struct Disk(Memory, fs::File);

impl Store for Disk {
    type Reply = u64;
    type Reader = Committed;
    type View = u64;
    type Snapshot = Files;
    const ON_DISK: bool = true;
    const CONCURRENT_QUERIES: bool = true;
    const IMMUTABLE_FILES: &'static str = "*.sum";

    fn open(dir: &Path) -> io::Result<(Self, Position)> {
        let mut how = fs::File::options();
        let file = how.read(true).write(true).create(true).truncate(false).open(dir.join("sum"))?;
        let (mut memory, mut position) = Memory::open(dir)?;
        let mut record = [0; 40];
        if file.read_exact_at(&mut record, 0).is_ok() {
            memory.replace(number(&record[..8])?);
            position = Position::At(Mark(record[8..].try_into().unwrap()));
        }
        Ok((Self(memory, file), position))
    }
    fn apply(&mut self, command: &[u8]) -> io::Result<u64> {
        self.0.apply(command)
    }
    fn commit(&mut self, mark: Mark) -> io::Result<()> {
        self.1.write_all_at(&[&self.0.sum.to_le_bytes()[..], &mark.0].concat(), 0)?;
        self.0.commit(mark)
    }
    fn digest(&self) -> u64 {
        self.0.digest()
    }
    fn reader(&self) -> Committed {
        self.0.reader()
    }
    fn view(&mut self) -> io::Result<u64> {
        self.0.view()
    }
    fn save(sum: &mut u64, to: &mut Files) -> io::Result<()> {
        fs::write(to.dir().join("copy"), sum.to_le_bytes())
    }
    fn load(&mut self, from: Option<&mut Files>) -> io::Result<()> {
        let read = |from: &mut Files| number(fs::File::open(from.dir().join("copy"))?);
        self.0.replace(from.map_or(Ok(0), read)?);
        self.1.set_len(0)
    }
    fn digest_snapshot(from: &mut Files) -> io::Result<u64> {
        assert_eq!(from.new_files(), [Path::new("copy")]);
        number(fs::File::open(from.dir().join("copy"))?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        eprintln!("store: closed");
    }
}

fn number(mut from: impl Read) -> io::Result<u64> {
    let mut bytes = vec![];
    from.read_to_end(&mut bytes)?;
    bytes.try_into().map(u64::from_le_bytes).map_err(|_| ErrorKind::InvalidData.into())
}

fn talk<S: Store<Reply = u64>>(service: &Service<Stored<S>>, mut client: &TcpStream) {
    for line in BufReader::new(client).lines().map_while(Result::ok) {
        let reply = match line.strip_prefix('?') {
            Some(question) => service.query(question.as_bytes(), TIMEOUT),
            None => service.submit(&line.parse::<u64>().unwrap().to_le_bytes(), TIMEOUT),
        };
        let reply = reply.map_or_else(|error| format!("ERR {error}\n"), |sum| format!("{sum}\n"));
        client.write_all(reply.as_bytes()).unwrap();
    }
}

fn run<S: Store<Reply = u64, Reader = Committed>>() -> ExitCode {
    let serve = |service: &'static Service<Stored<S>>, listener: Listener| {
        if let Some(why) = flag::<String>("give-up") {
            return Err(io::Error::new(ErrorKind::InvalidInput, why));
        }
        *NESTED.lock().unwrap() = Some(Box::new(move || service.query(b"", TIMEOUT)));
        eprintln!("store: serves {}", service.query(b"", Duration::MAX).is_ok());
        listener.for_each(|client| drop(thread::spawn(move || talk(service, &client))));
        Ok(())
    };
    let check = |sum: &Committed, _, count| sum.0.load(SeqCst) == count * (count + 1) / 2;
    Program::serving(serve)
        .test(|n| (n + 1).to_le_bytes().into(), check)
        .flag::<bool>("bug", "BOOL", "let apply panic")
        .flag::<String>("give-up", "WHY", "let serve fail")
        .metrics(|sum| format!("store_sum {}\n{}", sum.0.load(SeqCst), "# long\n".repeat(3000)))
        .on_reload(|| eprintln!("store: reloads"))
        .on_drain(|| eprintln!("store: drains"))
        .on_stop(|| eprintln!("store: stops"))
        .run()
}

fn open_twice(address: String) -> ExitCode {
    let (dir, peers) = ("data".into(), vec![(1, address.clone())]);
    let options = Options { dir, id: 1, address, peers, ..Options::default() };
    fs::create_dir(&options.dir).unwrap();
    for sum in [5, 10] {
        let service = Service::<Stored<Disk>>::open(&options).unwrap();
        assert_eq!(service.submit(&5u64.to_le_bytes(), TIMEOUT), Ok(sum));
        assert_eq!(service.query(b"", TIMEOUT), Ok(sum));
    }
    ExitCode::SUCCESS
}

fn main() -> ExitCode {
    match env::var("STORE").unwrap().as_str() {
        "memory" => run::<Memory>(),
        "service" => open_twice(env::args().nth(1).unwrap()),
        _ => run::<Disk>(),
    }
}
