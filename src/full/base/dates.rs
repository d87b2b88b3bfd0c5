//! Formats times for the log, for HTTP headers and for the `TIME` command, always in UTC.
//!
//! `std` has no calendar, so this file also converts a number of days into a date.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::clock;

/// The list starts on a Thursday, because 1970-01-01 was one.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The Gregorian calendar repeats every 400 years. Such a period is called an *era* here.
const DAYS_PER_ERA: u64 = 146_097;

/// The number of days from 0000-03-01, when the first era begins, to 1970-01-01.
const DAYS_BEFORE_UNIX_EPOCH: u64 = 719_468;

/// A reading of the system clock, in microseconds since 1970.
pub(crate) type UnixMicros = u64;

/// Reads the system clock, which all processes on this machine share.
pub(crate) fn unix_micros() -> UnixMicros {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as UnixMicros
}

/// Formats a time for the log, as in RFC 3339: `2026-12-20T17:29:55.123Z`.
pub fn log_time(time: SystemTime) -> String {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    format_unix_ms(since_epoch.as_millis() as u64)
}

/// Like [`log_time`], for milliseconds since 1970. An expiry can be too late for a `SystemTime`.
pub(crate) fn format_unix_ms(unix_ms: u64) -> String {
    let seconds = unix_ms / 1_000;
    let millis = unix_ms % 1_000;

    let CivilDate { year, month, day } = CivilDate::from_days(seconds / SECONDS_PER_DAY);
    let time_of_day = format_time_of_day(seconds);
    format!("{year}-{month:02}-{day:02}T{time_of_day}.{millis:03}Z")
}

/// Formats a time for an HTTP header: `Sun, 20 Dec 2026 17:29:55 GMT`.
pub fn http_time(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let days = seconds / SECONDS_PER_DAY;

    let CivilDate { year, month, day } = CivilDate::from_days(days);
    let weekday = WEEKDAYS[days as usize % 7];
    let month_name = MONTHS[month as usize - 1];
    let time_of_day = format_time_of_day(seconds);
    format!("{weekday}, {day:02} {month_name} {year} {time_of_day} GMT")
}

/// Returns the reply to `TIME`: the cluster time as seconds since 1970, and the microseconds within
/// that second.
pub fn time_reply() -> [String; 2] {
    // The cluster clock only counts milliseconds, so read the local clock and remove its skew.
    let local_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let micros = local_time.as_micros() as i64 - clock::global().local_skew_ms() * 1_000;

    [(micros / 1_000_000).to_string(), (micros % 1_000_000).to_string()]
}

fn format_time_of_day(seconds_since_epoch: u64) -> String {
    let seconds = seconds_since_epoch % SECONDS_PER_DAY;
    format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

/// A date in the Gregorian calendar. Months and days count from 1.
struct CivilDate {
    year: u64,
    month: u64,
    day: u64,
}

impl CivilDate {
    /// Converts a number of days since 1970-01-01.
    ///
    /// This is `civil_from_days` from Howard Hinnant's "chrono-Compatible Low-Level Date
    /// Algorithms". It lets years begin in March, so that a leap day is the last day of its year.
    fn from_days(days_since_epoch: u64) -> Self {
        let days = days_since_epoch + DAYS_BEFORE_UNIX_EPOCH;
        let era = days / DAYS_PER_ERA;
        let day_of_era = days % DAYS_PER_ERA;

        // There is a leap day every 4 years, except every 100 years, except every 400 years.
        let leap_days = day_of_era / 1_460 - day_of_era / 36_524 + day_of_era / 146_096;
        let year_of_era = (day_of_era - leap_days) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);

        // From March on, the month lengths repeat as 31, 30, 31, 30, 31: 153 days in 5 months.
        let months_since_march = (5 * day_of_year + 2) / 153;
        let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;

        // January and February belong to the next calendar year.
        let year = era * 400 + year_of_era;
        if months_since_march < 10 {
            CivilDate { year, month: months_since_march + 3, day }
        } else {
            CivilDate { year: year + 1, month: months_since_march - 9, day }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn dates_are_correct_around_leap_days() {
        // The expected values come from `date -u -d @SECONDS`.
        for (seconds, log, http) in [
            (0, "1970-01-01T00:00:00.007Z", "Thu, 01 Jan 1970 00:00:00 GMT"),
            (951_782_399, "2000-02-28T23:59:59.007Z", "Mon, 28 Feb 2000 23:59:59 GMT"),
            (951_782_400, "2000-02-29T00:00:00.007Z", "Tue, 29 Feb 2000 00:00:00 GMT"),
            (1_735_689_599, "2024-12-31T23:59:59.007Z", "Tue, 31 Dec 2024 23:59:59 GMT"),
            (4_107_542_400, "2100-03-01T00:00:00.007Z", "Mon, 01 Mar 2100 00:00:00 GMT"),
        ] {
            let time = UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_millis(7);
            assert_eq!(log_time(time), log);
            assert_eq!(http_time(time), http);
        }
    }
}
