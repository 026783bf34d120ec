//! Reads the cron expressions of other schedulers. All texts here are in lower case.
//!
//! Invariants
//! - An ambiguous expression is refused. A stored one is not checked for that, because releases up
//!   to 0.1.5 have stored some.
//! - An expression is stored in a spelling that croner accepts, because all processes follow it.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use std::time::Duration;

struct CronField {
    name: &'static str,
    first: usize,
    count: usize,
    names: &'static [&'static str],
}

const WEEKDAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const MONTHS: &[&str] =
    &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// The last field comes first, because an expression can lack the seconds.
const FIELDS: [CronField; 6] = [
    CronField { name: "weekday", first: 0, count: 7, names: WEEKDAYS },
    CronField { name: "month", first: 1, count: 12, names: MONTHS },
    CronField { name: "day", first: 1, count: 31, names: &[] },
    CronField { name: "hour", first: 0, count: 24, names: &[] },
    CronField { name: "minute", first: 0, count: 60, names: &[] },
    CronField { name: "second", first: 0, count: 60, names: &[] },
];

/// Returns the zone that the expression begins with, and the rest.
pub(super) fn split_zone(typed: &str) -> (Option<&str>, &str) {
    let rest = typed.strip_prefix("cron_tz=").or(typed.strip_prefix("tz="));
    rest.and_then(|it| it.split_once(' ')).map_or((None, typed), |(zone, rest)| (Some(zone), rest))
}

pub(super) fn parse_period(text: &str) -> Result<Duration, String> {
    let period = text.trim().parse::<jiff::SignedDuration>().ok().and_then(|it| it.try_into().ok());
    period.ok_or_else(|| {
        format!("{:?} is no period: give h, m and s, as in \"@every 1h30m\"", text.trim())
    })
}

/// Returns the expression to store.
pub(super) fn normalize(typed: &str) -> Result<String, String> {
    let expression = match parse(typed) {
        Ok(_) => typed.to_owned(),
        Err(_) => translate(typed)?,
    };
    // The translation has lost the signs of the scheduler that the expression comes from.
    match doubt(typed) {
        Some(doubt) => Err(format!("the cron expression {typed:?} is ambiguous: {doubt}")),
        None => Ok(expression),
    }
}

/// Parses an expression in its stored spelling.
pub(super) fn parse(expression: &str) -> Result<Cron, String> {
    // With `NoWildcard` a list of hours counts as fixed times too, so that `30 2,14 * * *` does
    // not run twice in autumn.
    let parser = CronParser::builder()
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    parser.parse(expression).map_err(|error| error.to_string())
}

/// Rewrites the spellings of other schedulers that croner refuses.
fn translate(typed: &str) -> Result<String, String> {
    let refuse =
        |why: &str| format!("{typed:?} is not a cron expression that a job can use: {why}");
    let mut fields: Vec<_> = typed.split(' ').collect();
    match fields[..] {
        [_, _, _, _, _, _, "*"] => fields.truncate(6),
        [_, _, _, _, _, _, _] => return Err(refuse("remove the year, and check it in the work")),
        [_, _, _, _, "?", _] | [_, _, "?", _, _, _] => {
            return Err(refuse("six fields begin with the second: put `0` in front of them"));
        }
        _ => {}
    }
    if matches!(fields[..], [.., day, _, _] if day.starts_with("l-")) {
        return Err(refuse("give a range of days such as `25-31`, and check the date in the work"));
    }
    let mut translated: Vec<_> = fields.iter().map(ToString::to_string).collect();
    for (text, field) in translated.iter_mut().rev().zip(&FIELDS) {
        let item = |it: &str| field.translate(it).unwrap_or_else(|| it.to_owned());
        *text = text.split(',').map(item).collect::<Vec<_>>().join(",");
    }
    let translated = translated.join(" ");
    parse(&translated).map_err(|error| {
        refuse(&format!(
            "{error} Give minute, hour, day, month and weekday, as in \"30 2 * * MON-FRI\""
        ))
    })?;
    Ok(translated)
}

/// Why a valid expression is probably meant otherwise, and what to write instead.
fn doubt(expression: &str) -> Option<String> {
    let mut fields: Vec<_> = expression.split(' ').collect();
    let has_year = fields.len() == 7;
    fields.truncate(6);
    let has_seconds = fields.len() == 6;
    let [.., day, _, weekday] = fields[..] else { return None };
    for (text, CronField { name, count, .. }) in fields.iter().rev().zip(&FIELDS) {
        let mut steps = text.split(',').filter_map(|it| it.split_once('/')?.1.parse().ok());
        if let Some(step) = steps.find(|step: &usize| step > count) {
            return Some(format!(
                "the step {step} exceeds the {count} values of the {name}, and acts like a single \
                 value. Write that value, or a period like \"@every 90m\""
            ));
        }
    }
    // Quartz demands a `?` for the day if a weekday is given. The crate `cron` demands the seconds.
    let other = if has_year || day == "?" { "Quartz" } else { "the Rust crate `cron`" };
    if has_seconds && let Some(doubt) = doubt_about_numbers(weekday, other) {
        return Some(doubt);
    }
    let has_open_step = |it: &str| it.contains('/') && !it.contains('-') && it != "*/1";
    if has_seconds && weekday.split(',').any(has_open_step) {
        return Some(format!(
            "the week of Spring ends on Sunday, and that of Quartz on Saturday: write a list \
             like `mon,wed,fri` for `{weekday}`"
        ));
    }
    let is_given = |field: &str| !matches!(field, "*" | "?");
    let has_star = day.starts_with('*') || weekday.starts_with('*');
    let is_either = is_given(day) && is_given(weekday) && !weekday.starts_with('+');
    (is_either && (has_seconds || has_star)).then(|| {
        let other = if has_seconds { "Spring" } else { "cron" };
        format!(
            "{other} demands both the day and the weekday: write `+{weekday}` for that. For either \
             one, write five fields, with ranges in place of `*` in these two"
        )
    })
}

/// In the scheduler `other`, Sunday is 1.
fn doubt_about_numbers(weekday: &str, other: &str) -> Option<String> {
    let from_one = with_weekday_names(weekday, 1).filter(|it| it != weekday)?;
    let from_zero = with_weekday_names(weekday, 0)?;
    Some(format!(
        "for the weekdays `{weekday}` write `{from_one}` if they are from {other}, and \
         `{from_zero}` if they are from a crontab or Spring"
    ))
}

/// Replaces the numbers of weekdays by names. `None` if a number is below that of Sunday.
fn with_weekday_names(field: &str, sunday: u32) -> Option<String> {
    let mut named = String::new();
    let mut is_weekday = true;
    for char in field.chars() {
        match char.to_digit(10).filter(|_| is_weekday) {
            Some(number) => named += WEEKDAYS[number.checked_sub(sunday)? as usize % 7],
            None => named.push(char),
        }
        is_weekday = ",-+".contains(char);
    }
    Some(named)
}

impl CronField {
    /// Rewrites one item of a list. `None` if it needs no change, or is invalid.
    fn translate(&self, item: &str) -> Option<String> {
        if let Some(rest) = item.strip_prefix('+') {
            return Some(format!("+{}", self.translate(rest.trim_start_matches('+'))?));
        }
        match (self.name, item) {
            ("weekday", "l") => return Some("sat".to_owned()),
            (_, "?") => return Some("*".to_owned()),
            _ => {}
        }
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse::<usize>().ok().filter(|it| *it > 0)?;
        if let Some((from, to)) = range.split_once('-') {
            let from = self.index_of(from)?;
            let to = self.index_of(to).filter(|to| *to < from)?;
            let wrapped = (from..=to + self.count).step_by(step).map(|it| self.spell(it));
            return Some(wrapped.collect::<Vec<_>>().join(","));
        }
        let from = if range.is_empty() { 0 } else { self.index_of(range)? };
        item.contains('/').then(|| match (from, self.name) {
            // With a range, `0/1` would count as fixed times when the clocks change.
            (0, "second" | "minute" | "hour") => format!("*/{step}"),
            _ => format!("{}-{}/{step}", self.spell(from), self.spell(self.count - 1)),
        })
    }

    /// Counts from 0. Sunday can also be 7.
    fn index_of(&self, value: &str) -> Option<usize> {
        let end = self.count + usize::from(self.name == "weekday");
        let number = || value.parse::<usize>().ok()?.checked_sub(self.first).filter(|it| *it < end);
        self.names.iter().position(|it| *it == value).or_else(number)
    }

    fn spell(&self, index: usize) -> String {
        let index = index % self.count;
        self.names.get(index).map_or_else(|| (self.first + index).to_string(), ToString::to_string)
    }
}
