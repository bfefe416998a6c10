//! The links between zones in `kv-cli status`.

use kv_diagnostics::zones::ZonePair;

use crate::output::Output;
use crate::table::Table;

pub fn print(pairs: &[ZonePair], output: &mut Output) {
    if !pairs.is_empty() {
        output.paragraph().table(&table(pairs));
    }
}

fn table(pairs: &[ZonePair]) -> Table {
    let mut table = Table::new(["FROM ZONE", "TO ZONE", "ROUND TRIP", "REPLICATION LAG"]);
    for ZonePair { from, to, round_trip_us, lag_ms } in pairs {
        let round_trip = round_trip_us.map_or("unreachable".into(), |us| format!("{:.1} ms", us as f64 / 1e3));
        let lag = if *lag_ms < 1000 { format!("{lag_ms} ms") } else { format!("{:.1} s", *lag_ms as f64 / 1e3) };
        table.row_with_alert(round_trip_us.is_none(), [from.clone(), to.clone(), round_trip, lag]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_zone_is_an_alert() {
        let pair =
            |to: &str, round_trip_us, lag_ms| ZonePair { from: "eu".into(), to: to.into(), round_trip_us, lag_ms };
        let (lines, _) = table(&[pair("ap", None, 12_300), pair("us", Some(80_400), 41)]).fitted(120);
        let row = |i: usize| (Vec::from_iter(lines[i].0.split_whitespace()).join(" "), lines[i].1);
        assert_eq!(
            [row(1), row(2)],
            [("eu ap unreachable 12.3 s".into(), true), ("eu us 80.4 ms 41 ms".into(), false)]
        );
    }
}
