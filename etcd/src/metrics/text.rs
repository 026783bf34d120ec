//! Prometheus' text format. Writing to a `String` cannot fail, so the results are ignored.

use std::fmt::Write;

/// As in etcd's histograms of the disk, the bounds double from 1 ms to 8.192 s.
const BOUNDS: usize = 14;

pub(super) fn write_head(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# HELP {name} {help}.\n# TYPE {name} {kind}");
}

pub(super) fn write_sample(
    text: &mut String,
    name: &str,
    labels: &str,
    value: impl std::fmt::Display,
) {
    let _ = match labels {
        "" => writeln!(text, "{name} {value}"),
        _ => writeln!(text, "{name}{{{labels}}} {value}"),
    };
}

/// A histogram of times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Buckets {
    counts: [u64; BOUNDS + 1],
    seconds: f64,
}

fn bound(index: usize) -> f64 {
    f64::from(1 << index) / 1000.0
}

impl Buckets {
    pub(super) fn record(&mut self, seconds: f64) {
        self.counts[(0..BOUNDS).find(|index| seconds <= bound(*index)).unwrap_or(BOUNDS)] += 1;
        self.seconds += seconds;
    }

    pub(super) fn write(&self, text: &mut String, name: &str, labels: &str) {
        let (comma, mut total) = (if labels.is_empty() { "" } else { "," }, 0);
        for (index, count) in self.counts.iter().enumerate() {
            total += count;
            let bound = if index < BOUNDS { bound(index).to_string() } else { "+Inf".into() };
            let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le={bound:?}}} {total}");
        }
        write_sample(text, &format!("{name}_sum"), labels, self.seconds);
        write_sample(text, &format!("{name}_count"), labels, total);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_counts_all_times_up_to_its_bound() {
        let (mut buckets, mut text) = (Buckets::default(), String::new());
        [0.001, 0.003, 9.0].into_iter().for_each(|seconds| buckets.record(seconds));
        buckets.write(&mut text, "t", "");
        for (bound, count) in [("0.001", 1), ("0.002", 1), ("0.004", 2), ("8.192", 2), ("+Inf", 3)]
        {
            assert!(text.contains(&format!("t_bucket{{le={bound:?}}} {count}\n")), "{text}");
        }
    }
}
