//! Prints figures as a table: what was measured, the values, the baseline, the ratio, the aim and whether it was met.

use std::{io::Write, time::Duration};

/// The unit of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Seconds. Less is better.
    Time,
    /// Bytes. Less is better.
    Bytes,
    /// Things that are held. Less is better.
    Count,
    /// Bits per second.
    Bits,
    /// Operations per second.
    Rate,
}

impl Unit {
    fn less_is_better(self) -> bool {
        matches!(self, Self::Time | Self::Bytes | Self::Count)
    }

    /// A value with a readable unit.
    pub fn show(self, value: f64) -> String {
        match self {
            Self::Time if value < 0.0 => format!("-{}", self.show(-value)),
            Self::Time if value < 1e-3 => format!("{:.0} us", value * 1e6),
            Self::Time if value < 1.0 => format!("{:.1} ms", value * 1e3),
            Self::Time => format!("{value:.2} s"),
            Self::Bytes if value < 1e5 => format!("{:.1} kB", value / 1e3),
            Self::Bytes => format!("{:.1} MB", value / 1e6),
            Self::Count => format!("{value:.0}"),
            Self::Bits if value < 1e9 => format!("{:.0} Mbit/s", value / 1e6),
            Self::Bits => format!("{:.2} Gbit/s", value / 1e9),
            Self::Rate if value < 1e4 => format!("{value:.0} /s"),
            Self::Rate => format!("{:.1} k/s", value / 1e3),
        }
    }
}

/// The measured values of a figure.
#[derive(Debug, Clone)]
pub struct Samples {
    unit: Unit,
    values: Vec<f64>,
}

impl Samples {
    /// No values yet.
    pub fn new(unit: Unit) -> Self {
        Self { unit, values: Vec::new() }
    }

    /// A single value.
    pub fn one(unit: Unit, value: f64) -> Self {
        Self { unit, values: vec![value] }
    }

    /// Adds a value.
    pub fn push(&mut self, value: f64) {
        self.values.push(value);
    }

    /// Adds a duration.
    pub fn push_time(&mut self, value: Duration) {
        self.push(value.as_secs_f64());
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn sorted(&self) -> Vec<f64> {
        let mut sorted = self.values.clone();
        sorted.sort_by(f64::total_cmp);
        sorted
    }

    /// The median, or 0 if there are no values. With an even number of values, it is the upper one of the two in the middle.
    pub fn median(&self) -> f64 {
        let sorted = self.sorted();
        sorted.get(sorted.len() / 2).copied().unwrap_or_default()
    }

    /// The worst value, or 0 if there are no values.
    pub fn worst(&self) -> f64 {
        let sorted = self.sorted();
        let worst = if self.unit.less_is_better() { sorted.last() } else { sorted.first() };
        worst.copied().unwrap_or_default()
    }
}

/// The aim for a figure.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Aim {
    /// No aim. The figure is only informative.
    None,
    /// The median should be below this value.
    Below(f64),
    /// The median should be at least this part of the baseline's.
    Share(f64),
    /// The median should be at most this part of the baseline's.
    AtMost(f64),
}

/// Prints each figure as soon as it is known.
pub struct Table {
    missed: usize,
    aims: usize,
}

impl Table {
    /// Prints the column headings.
    pub fn new() -> Self {
        println!(
            "\n  {:<58} {:>12} {:>12}   {:<34} {:>7}   aim",
            "figure", "median", "worst", "baseline (median)", "ratio"
        );
        Self { missed: 0, aims: 0 }
    }

    /// Prints a figure without a baseline.
    pub fn figure(&mut self, what: &str, samples: &Samples, aim: Aim) {
        self.line(what, samples, None, aim);
    }

    /// Prints a figure and its baseline.
    pub fn beside(&mut self, what: &str, samples: &Samples, name: &str, baseline: &Samples, aim: Aim) {
        self.line(what, samples, Some((name, baseline)), aim);
    }

    fn line(&mut self, what: &str, samples: &Samples, baseline: Option<(&str, &Samples)>, aim: Aim) {
        let (unit, median) = (samples.unit, samples.median());
        let ratio = baseline.map(|(_, b)| median / b.median()).filter(|r| r.is_finite());
        let beside =
            baseline.map(|(name, b)| format!("{name} {}", b.unit.show(b.median()))).unwrap_or_default();
        let met = match aim {
            Aim::None => None,
            Aim::Below(limit) => Some(median < limit),
            Aim::Share(share) => Some(ratio.is_some_and(|r| r >= share)),
            Aim::AtMost(share) => Some(ratio.is_some_and(|r| r <= share)),
        };
        let aim = match aim {
            Aim::None => String::new(),
            Aim::Below(limit) => format!("< {}", unit.show(limit)),
            Aim::Share(share) => format!(">= {:.0} %", share * 100.0),
            Aim::AtMost(share) => format!("<= {:.0} %", share * 100.0),
        };
        let verdict = met.map_or("", |met| if met { "  met" } else { "  MISSED" });
        self.aims += usize::from(met.is_some());
        self.missed += usize::from(met == Some(false));
        println!(
            "  {what:<58} {:>12} {:>12}   {beside:<34} {:>7}   {aim}{verdict}",
            unit.show(median),
            unit.show(samples.worst()),
            ratio.map(|r| format!("{:.0} %", r * 100.0)).unwrap_or_default(),
        );
        // Standard output may be a pipe, and lines should appear immediately.
        let _ = std::io::stdout().flush();
    }

    /// Prints a remark below the last line.
    pub fn note(&self, text: &str) {
        println!("    {text}");
    }

    /// Prints how many aims were met.
    pub fn end(self) {
        println!("  {} of {} aims met", self.aims - self.missed, self.aims);
    }
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::{Samples, Unit};

    fn samples(unit: Unit, values: &[f64]) -> Samples {
        Samples { unit, values: values.to_vec() }
    }

    #[test]
    fn the_worst_of_times_is_the_longest_and_of_rates_the_lowest() {
        assert_eq!(samples(Unit::Time, &[3.0, 1.0, 2.0]).worst(), 3.0);
        assert_eq!(samples(Unit::Rate, &[3.0, 1.0, 2.0]).worst(), 1.0);
        assert_eq!(samples(Unit::Rate, &[3.0, 1.0, 2.0]).median(), 2.0);
    }

    #[test]
    fn numbers_read_well() {
        assert_eq!(Unit::Time.show(0.0123), "12.3 ms");
        assert_eq!(Unit::Time.show(-0.0002), "-200 us");
        assert_eq!(Unit::Bits.show(9.4e9), "9.40 Gbit/s");
        assert_eq!(Unit::Rate.show(45_600.0), "45.6 k/s");
    }
}
