//! The warnings of statements, balances and payouts that a restore may have left incomplete.

use ciro_domain::State;
use ciro_domain::money::books::Month;
use ciro_domain::money::books::repairs::LostTime;

use crate::json_format::time;

/// Such as `from 2027-01-31T02:00:00.000Z to 2027-02-20T09:00:00.000Z`. `None` if there are no times.
fn in_words(times: impl Iterator<Item = LostTime>) -> Option<String> {
    let end = |lost: LostTime| lost.until.map_or_else(|| "the restore".to_owned(), time);
    let words = Vec::from_iter(times.map(|lost| format!("from {} to {}", time(lost.from), end(lost))));
    (!words.is_empty()).then(|| words.join(", and "))
}

pub(super) fn warning_of_month(state: &State, month: Month) -> Option<String> {
    let lost = in_words(state.books().lost_times().into_iter().filter(|lost| lost.touches(month)))?;
    Some(format!("the cluster was restored from a backup, so this month may lack entries and spending {lost}"))
}

pub(super) fn warning_of_payouts(state: &State) -> Option<String> {
    let lost = in_words(state.books().lost_times().into_iter().filter(|lost| !lost.is_checked))?;
    Some(format!(
        "the cluster was restored from a backup. Payments and earnings {lost} are missing: compare with your own \
         records before you pay. `payout correct` adds earnings, and `payout end-warning` ends this warning"
    ))
}

pub(super) fn warning_of_balances(state: &State) -> Option<String> {
    let lost = in_words(state.books().lost_times().into_iter().filter(|lost| !lost.is_checked))?;
    Some(format!(
        "the cluster was restored from a backup, so balances may lack credits and spending {lost}. When they are \
         repaired, an administrator runs `payout end-warning`"
    ))
}
