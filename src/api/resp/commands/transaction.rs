//! Transactions: `MULTI EXEC DISCARD WATCH UNWATCH`.
//!
//! Nothing is done before `EXEC`. Then all commands about one key are one edit ([`Program`]): nobody sees some of them done, and they
//! are done all or none. Keys live on different nodes, so several are not changed together: each key's commands are atomic, and one key may fail
//! while another is changed. A command that is alone with its key is done as it is outside. What is about whole databases, or goes from one key
//! to another, is done in its turn, between the edits of those before and those after it.
//!
//! `WATCH` reads a key, and `EXEC` changes it only if nobody has written it since. That is known where the key is edited, so there can be one.

use std::collections::BTreeMap;
use std::vec::IntoIter;

use bytes::Bytes;

use super::values::{Found, edit, edited, found, read};
use super::{Command, Join, Kind, applied, command, find};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::{Told, Words};
use crate::api::resp::program::Program;
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::{Session, bucket_of};
use crate::api::resp::step::{Begun, Beside, Came, Step};
use crate::config::NodeLimits;
use crate::core::access::{Need, Right};
use crate::core::bucket::QuorumSize;
use crate::core::key::Key;
use crate::core::request::{Condition, Held, Operation, Options, Request};

pub const COMMANDS: &[Command] = &[
    Command::own("multi", 1, Kind::Admin, "", multi),
    Command::own("exec", 1, Kind::Edit, "", exec)
        .note("the commands of each key are atomic, several keys together are not"),
    Command::own("discard", 1, Kind::Admin, "", discard),
    Command::own("watch", -2, Kind::Read, "key [key ...]", watch)
        .keys([1, -1, 1])
        .note("what follows may only be about the watched key"),
    Command::own("unwatch", 1, Kind::Admin, "", unwatch),
];

/// What is not kept until `EXEC`.
pub fn passes(command: &Command) -> bool {
    ["multi", "exec", "discard", "watch", "reset", "quit"].contains(&command.name)
}

/// A key as it was read when it was watched.
pub struct Watched {
    key: Key,
    /// What was read; `None` if no replica knew the key.
    since: Option<Bytes>,
    /// When the value counts as deleted: then it has changed, although nobody wrote it.
    expires_ms: Option<u64>,
}

/// What came since `MULTI`.
#[derive(Default)]
pub struct Transaction {
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
    /// One was refused: none is done.
    is_broken: bool,
    /// The bucket of the last `SELECT` among them.
    selected: Option<Bytes>,
}

impl Transaction {
    /// The bucket that the next command will be about, if not that of the connection.
    pub fn selected(&self) -> Option<&Bytes> {
        self.selected.as_ref()
    }

    /// Keeps a command until `EXEC`.
    pub fn take(&mut self, command: Result<&Command, Refusal>, words: Vec<Bytes>, limits: &NodeLimits) -> Begun {
        self.bytes += words.iter().map(|word| size_of::<Bytes>() + word.len()).sum::<usize>();
        let fits = self.bytes <= limits.message_bytes_max as usize;
        let checked = command.and_then(|command| match fits {
            true => Ok(command),
            false => Err(Refusal::Other("the transaction is too large (limits.message_bytes_max)".into())),
        });
        self.is_broken |= checked.is_err();
        if checked?.name == "select"
            && let Ok(database) = Arguments::new("select", &words[1..]).number()
        {
            self.selected = Some(bucket_of(database));
        }
        self.commands.push(words);
        Ok(Reply::status("QUEUED").into())
    }
}

fn multi(_: &mut Arguments, session: &mut Session) -> Begun {
    if session.transaction.is_some() {
        return Err(Refusal::Other("MULTI calls can not be nested".into()));
    }
    session.transaction = Some(Transaction::default());
    Ok(Reply::OK.into())
}

fn discard(_: &mut Arguments, session: &mut Session) -> Begun {
    session.transaction.take().ok_or_else(|| Refusal::Other("DISCARD without MULTI".into()))?;
    session.watched.clear();
    Ok(Reply::OK.into())
}

/// Reads them as surely as edits do.
fn watch(arguments: &mut Arguments, session: &mut Session) -> Begun {
    if session.transaction.is_some() {
        return Err(Refusal::Other("WATCH inside MULTI is not allowed".into()));
    }
    let keys: Vec<Key> = arguments.all().map(|name| session.key(name)).collect();
    let options = Options { r: Some(QuorumSize::Quorum), strict: true, ..Options::default() };
    let read = |key: &Key| Request { operation: Operation::Get { key: key.clone() }, options: options.clone() };
    let step = Step::ask_all(keys.iter().map(read).collect(), move |came, session| {
        for (key, came) in keys.into_iter().zip(came) {
            let Found { values, context: since } = found(came)?;
            let expires_ms = values.iter().filter_map(|value| value.expires_ms).min();
            // What was seen first counts.
            if session.watched.iter().all(|watched| watched.key != key) {
                session.watched.push(Watched { key, since, expires_ms });
            }
        }
        Ok(Reply::OK.into())
    });
    Ok(step.beside(Beside::Nothing))
}

fn unwatch(_: &mut Arguments, _: &mut Session) -> Begun {
    let step = Step::ask_all(vec![], |_, session| {
        session.watched.clear();
        Ok(Reply::OK.into())
    });
    Ok(step.beside(Beside::Nothing))
}

fn exec(_: &mut Arguments, session: &mut Session) -> Begun {
    let Transaction { commands, is_broken, .. } =
        session.transaction.take().ok_or_else(|| Refusal::Other("EXEC without MULTI".into()))?;
    // A WATCH before it may still be reading.
    let step = Step::ask_all(vec![], move |_, session| {
        let watched = std::mem::take(&mut session.watched);
        if is_broken {
            return Err(Refusal::Abandoned("because of previous errors.".into()).into());
        }
        if watched.is_empty() {
            return Ok(go_on(commands.into_iter(), vec![], session));
        }
        let now_ms = session.wall_ms();
        if watched.iter().any(|watched| watched.expires_ms.is_some_and(|at| at <= now_ms)) {
            return Ok(Reply::NullArray.into());
        }
        Ok(if_unchanged(&commands, watched, session)?)
    });
    Ok(step.beside(Beside::Nothing))
}

/// Does commands about one key, unless it was written since it was watched. If there are none about any, several may have been watched.
fn if_unchanged(commands: &[Vec<Bytes>], watched: Vec<Watched>, session: &mut Session) -> Result<Step, Refusal> {
    let mut batch = Batch::default();
    for words in commands {
        if batch.take(words, session).is_some() {
            let reason = "since a WATCH before it, and a command that is about more than one key: nothing was done";
            return Err(Refusal::Abandoned(reason.into()));
        }
    }
    let is_about = |watched: &Watched| batch.keys.len() == 1 && batch.keys.contains_key(&watched.key);
    if !batch.keys.is_empty() && !matches!(&watched[..], [watched] if is_about(watched)) {
        let reason = "since it is about other keys than the one that is watched. Keys live on different nodes: watch the one that is changed, \
                      and no other";
        return Err(Refusal::Abandoned(reason.into()));
    }
    let request = |Watched { key, since, .. }: Watched| {
        let programs = batch.keys.get(&key).map_or(&[][..], |programs| programs);
        let change = Program::Commands(programs.iter().map(Words::all).collect()).change();
        edit(key, Condition::Unchanged { since }, change, session)
    };
    let (changed, requests) = (batch.keys.keys().next().cloned(), watched.into_iter().map(request).collect());
    Ok(Step::ask_all(requests, move |came, _| {
        let mut answers = BTreeMap::new();
        for came in came {
            let edited = edited(came)?;
            if edited.before.is_none() {
                return Ok(Reply::NullArray.into());
            }
            if let Some(key) = &changed {
                answers.insert(key.clone(), Ok(Program::answers(&edited)?));
            }
        }
        Ok(Reply::Array(batch.replies(answers)).into())
    }))
}

/// Does the commands up to one that is about more than some keys, then that one, and so on.
fn go_on(mut commands: IntoIter<Vec<Bytes>>, mut replies: Vec<Reply>, session: &mut Session) -> Step {
    let (mut batch, mut apart) = (Batch::default(), None);
    while apart.is_none()
        && let Some(words) = commands.next()
    {
        apart = batch.take(&words, session);
    }
    let (keys, requests) = batch.requests(session);
    Step::ask_all(requests.0, move |came, session| {
        let answers = keys.into_iter().zip(came.into_iter().zip(requests.1));
        let mut answers: BTreeMap<Key, Answers> =
            answers.map(|(key, (came, told))| (key, told(came, session))).collect();
        // If there is only one key, its failure is that of all.
        if let (1, true) = (answers.len(), apart.is_none() && replies.is_empty())
            && let Some(entry) = answers.first_entry()
            && entry.get().is_err()
        {
            return entry.remove().map(|_| Reply::Null.into());
        }
        replies.extend(batch.replies(answers));
        Ok(match apart {
            None => Reply::Array(replies).into(),
            Some(step) => step.and_then(move |reply, session| {
                replies.push(reply);
                go_on(commands, replies, session)
            }),
        })
    })
}

/// What the commands about one key answered, or why none was done.
type Answers = Result<Vec<Reply>, Reply>;

/// Turns what came of a key's request into that.
type ToldAll = Box<dyn FnOnce(Came, &Session) -> Answers>;

/// Commands that are done at once, by keys.
#[derive(Default)]
struct Batch {
    keys: BTreeMap<Key, Vec<Words>>,
    places: Vec<Place>,
}

/// Where the answer of a command comes from.
enum Place {
    /// It is here.
    Here(Reply),
    /// From what these keys answer, each with the number of the command among the key's.
    Keys(Vec<(Key, usize)>, Join),
}

impl Batch {
    /// Takes a command in; if it is about more than some keys it comes back as a step of its own.
    fn take(&mut self, words: &[Bytes], session: &mut Session) -> Option<Step> {
        let parts = command(words).and_then(|command| Ok((command, command.parts(words)?)));
        let place = match parts {
            Err(refusal) => Place::Here(refusal.into()),
            Ok((_, Some((parts, join)))) => {
                let mut places = vec![];
                for (name, words) in parts {
                    let key = session.key(name);
                    let commands = self.keys.entry(key.clone()).or_default();
                    places.push((key, commands.len()));
                    commands.push(words);
                }
                Place::Keys(places, join)
            }
            Ok((command, None)) => match command.begin(words, session) {
                Err(refusal) => Place::Here(refusal.into()),
                Ok(Step::Reply(reply)) => Place::Here(reply),
                Ok(step) => return Some(step),
            },
        };
        self.places.push(place);
        None
    }

    /// What the store is asked, a request for each key.
    fn requests(&mut self, session: &Session) -> (Vec<Key>, (Vec<Request>, Vec<ToldAll>)) {
        let keys = std::mem::take(&mut self.keys);
        let requests = keys.iter().map(|(key, commands)| request(key.clone(), commands, session)).unzip();
        (keys.into_keys().collect(), requests)
    }

    /// The answers of all commands, in their order.
    fn replies(self, answers: BTreeMap<Key, Answers>) -> Vec<Reply> {
        let answer = |(key, number): (Key, usize)| match answers.get(&key) {
            Some(Ok(answers)) => answers.get(number).cloned().unwrap_or(Reply::Null),
            Some(Err(error)) => error.clone(),
            None => Reply::Null,
        };
        let reply = |place| match place {
            Place::Here(reply) => reply,
            Place::Keys(keys, join) => join.join(keys.into_iter().map(answer).collect()),
        };
        self.places.into_iter().map(reply).collect()
    }
}

/// Asks for all commands about one key.
fn request(key: Key, commands: &[Words], session: &Session) -> (Request, ToldAll) {
    if let [words] = commands
        && let Ok(deed) = words.deed(&|| session.wall_ms())
    {
        let (request, told): (_, Told) = deed.ask(key, words, session);
        return (request, Box::new(move |came, session| Ok(vec![told(came, session).unwrap_or_else(|error| error)])));
    }
    // A program is an edit, which is not for who may only read. One read is as atomic.
    let only_looks = |words: &Words| find(words.command.as_bytes()).is_some_and(|command| command.kind == Kind::Read);
    if !session.caller.could(Need::key(Right::Write, &key)) && commands.iter().all(only_looks) {
        let (request, commands) = (read(key.clone(), session), commands.to_vec());
        let told: ToldAll = Box::new(move |came, session| {
            let Found { values, context } = found(came)?;
            let mut held = Held::new(key, values, context);
            Ok(commands.iter().map(|words| applied(words, &mut held, &session.setting())).collect())
        });
        return (request, told);
    }
    let change = Program::Commands(commands.iter().map(Words::all).collect()).change();
    let told: ToldAll = Box::new(|came, _| Program::answers(&edited(came)?));
    (edit(key, Condition::Always, change, session), told)
}
