//! The arguments and replies of the `BF.*` commands.

use bytes::Bytes;
use kv_core::collection::{Collection, Kind};
use kv_module_types::Error;
use kv_module_types::bloom::{Filter, Parameters};
use kv_resp::Reply;

use super::{Entry, scores};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

const CAPACITY_MAX: i64 = 1 << 30;
const EXPANSION_MAX: i64 = 1 << 15;
/// A higher rate is lowered to this.
const ERROR_RATE_MAX: f64 = 0.25;
/// Finding a bit costs about as much as copying this many bytes.
const PROBE_WORK_BYTES: usize = 256;
/// For one command: about a second.
const PROBES_MAX: usize = 4 << 20;

fn not_found() -> CommandError {
    CommandError::other("not found")
}

fn parse_error_rate(arguments: &mut Arguments) -> CommandResult<f64> {
    match scores::parse(arguments.bytes()?).map_err(|_| CommandError::other("bad error rate"))? {
        rate if rate > 0.0 && rate < 1.0 => Ok(rate.min(ERROR_RATE_MAX)),
        _ => Err(CommandError::other("error rate must be in the range (0.000000, 1.000000)")),
    }
}

fn parse_within(arguments: &mut Arguments, name: &str, min: i64, max: i64) -> CommandResult<u32> {
    match arguments.integer().map_err(|_| CommandError::other(format!("bad {name}")))? {
        number if (min..=max).contains(&number) => Ok(number as u32),
        _ => Err(CommandError::other(format!("{name} must be in the range [{min}, {max}]"))),
    }
}

fn parse_growth(option: &str, arguments: &mut Arguments, parameters: &mut Parameters) -> CommandResult<()> {
    match option {
        "NONSCALING" => parameters.scales = false,
        "EXPANSION" => parameters.expansion = parse_within(arguments, "expansion", 0, EXPANSION_MAX)?,
        _ => return Err(CommandError::Syntax),
    }
    parameters.scales &= parameters.expansion > 0;
    Ok(())
}

/// `command` gets the size limit.
fn update(entry: &mut Entry, command: impl FnOnce(&mut Collection, usize) -> CommandResult) -> CommandResult {
    let bytes_max = entry.blob_bytes_max(Kind::Bloom);
    entry.update(Kind::Bloom, |blob| {
        // Setting bits in a restored filter makes it take more space, although its length stays the same.
        if blob.blob_len() > bytes_max { Err(Error::TooLarge(bytes_max).into()) } else { command(blob, bytes_max) }
    })
}

fn inspect(entry: &mut Entry, command: impl FnOnce(Filter, &Collection) -> CommandResult) -> CommandResult {
    entry.peek()?.ok_or_else(not_found)?;
    entry.read(Kind::Bloom, |blob| command(Filter::open(blob)?, blob))
}

fn count_probes(probes: &mut usize, filter: &Filter) -> CommandResult<()> {
    *probes += filter.probes_per_item();
    if *probes > PROBES_MAX { Err(CommandError::other("too many items; send fewer at a time")) } else { Ok(()) }
}

pub fn reserve(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let error_rate = parse_error_rate(arguments)?;
    let capacity = parse_within(arguments, "capacity", 1, CAPACITY_MAX)?.into();
    let mut parameters = Parameters { error_rate, capacity, ..Parameters::default() };
    let mut has_expansion = false;
    while let Some(option) = arguments.keyword() {
        parse_growth(&option, arguments, &mut parameters)?;
        has_expansion |= &*option == "EXPANSION";
    }
    if has_expansion && parameters.expansion > 0 && !parameters.scales {
        return Err(CommandError::other("Nonscaling filters cannot expand"));
    }
    if entry.collection(Kind::Bloom)?.is_some() {
        return Err(CommandError::other("item exists"));
    }
    update(entry, |blob, bytes_max| Ok(Filter::create(blob, &parameters, bytes_max).map(|_| Reply::OK)?))
}

/// The replies end at the item that finds the filter full.
fn add_each(items: &[Bytes], parameters: &Parameters, entry: &mut Entry) -> CommandResult {
    let mut probes = 0;
    let result = update(entry, |blob, bytes_max| {
        let mut filter =
            if blob.is_empty() { Filter::create(blob, parameters, bytes_max) } else { Filter::open(blob) }?;
        let mut replies = Vec::with_capacity(items.len());
        for item in items {
            count_probes(&mut probes, &filter)?;
            match filter.add(blob, item, bytes_max) {
                Err(Error::Full) => {
                    replies.push(CommandError::from(Error::Full).into());
                    break;
                }
                is_new => replies.push(Reply::Boolean(is_new?)),
            }
        }
        filter.save(blob)?;
        Ok(Reply::Array(replies))
    });
    entry.charge(PROBE_WORK_BYTES * probes);
    result
}

fn only_element(reply: Reply) -> CommandResult {
    match if let Reply::Array(mut replies) = reply { replies.pop() } else { None } {
        Some(Reply::Error(message)) => Err(CommandError::Coded(message)),
        element => element.ok_or(CommandError::Syntax),
    }
}

pub fn add(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    only_element(add_each(arguments.take(1)?, &Parameters::default(), entry)?)
}

pub fn madd(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    add_each(arguments.rest(), &Parameters::default(), entry)
}

pub fn insert(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let mut parameters = Parameters::default();
    let mut creates = true;
    while let Some(option) = arguments.keyword() {
        match &*option {
            "ITEMS" => break,
            "ERROR" => parameters.error_rate = parse_error_rate(arguments)?,
            "CAPACITY" => parameters.capacity = parse_within(arguments, "capacity", 1, CAPACITY_MAX)?.into(),
            "NOCREATE" => creates = false,
            other => parse_growth(other, arguments, &mut parameters)?,
        }
    }
    match arguments.rest() {
        [] => Err(CommandError::Arity(arguments.command())),
        _ if !creates && !entry.exists()? => Err(not_found()),
        items => add_each(items, &parameters, entry),
    }
}

pub fn exists(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    only_element(mexists(arguments, entry)?)
}

/// As in RedisBloom, a key of another type has no items.
pub fn mexists(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    if matches!(entry.collection(Kind::Bloom), Ok(None) | Err(CommandError::WrongType)) {
        return Ok(Reply::Array(vec![Reply::Boolean(false); arguments.rest().len()]));
    }
    let mut probes = 0;
    let result = inspect(entry, |filter, blob| {
        let replies = arguments.rest().iter().map(|item| {
            count_probes(&mut probes, &filter)?;
            Ok(Reply::Boolean(filter.contains(blob, item)?))
        });
        replies.collect::<CommandResult<_>>().map(Reply::Array)
    });
    entry.charge(PROBE_WORK_BYTES * probes);
    result
}

pub fn card(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let filter = entry.collection(Kind::Bloom)?.map(Filter::open).transpose()?;
    Ok(Reply::count(filter.map_or(0, |filter| filter.items() as usize)))
}

pub fn info(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let wanted = arguments.keyword();
    arguments.end().map_err(|_| CommandError::Arity(arguments.command()))?;
    inspect(entry, |filter, blob| {
        let fields = [
            ("CAPACITY", "Capacity", Reply::count(filter.capacity() as usize)),
            ("SIZE", "Size", Reply::count(blob.blob_len())),
            ("FILTERS", "Number of filters", Reply::count(filter.sub_filters())),
            ("ITEMS", "Number of items inserted", Reply::count(filter.items() as usize)),
            ("EXPANSION", "Expansion rate", filter.expansion().map_or(Reply::Null, |rate| Reply::Integer(rate.into()))),
        ];
        let fields = fields.into_iter().filter(|(option, ..)| wanted.as_deref().is_none_or(|wanted| wanted == *option));
        let pairs = Vec::from_iter(fields.map(|(_, name, value)| (Reply::status(name), value)));
        match &pairs[..] {
            [] => Err(CommandError::other("Invalid information value")),
            [(_, only)] => Ok(Reply::ByProtocol(Reply::Array(vec![only.clone()]).into(), Reply::Pairs(pairs).into())),
            _ => Ok(Reply::Pairs(pairs)),
        }
    })
}

pub fn debug(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    inspect(entry, |filter, _| Ok(Reply::Array(filter.describe().into_iter().map(Reply::text).collect())))
}

fn parse_iterator(arguments: &mut Arguments) -> CommandResult<u64> {
    Ok(arguments.at_least(0, "Second argument must be numeric")? as u64)
}

pub fn scandump(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    inspect(entry, |filter, blob| {
        let (iterator, chunk) = filter.dump_chunk(blob, parse_iterator(arguments)?)?;
        Ok(Reply::Array(vec![Reply::count(iterator as usize), Reply::Bulk(chunk.into())]))
    })
}

pub fn loadchunk(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let iterator = parse_iterator(arguments)?;
    let chunk = arguments.bytes()?;
    update(entry, |blob, bytes_max| Ok(Filter::load_chunk(blob, iterator, chunk, bytes_max).map(|()| Reply::OK)?))
}
