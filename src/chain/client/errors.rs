//! Converts errors of the `starknet` crate and of nodes into [`Error`].

use ciro_domain::money::chain::REASON_MAX;
use starknet_core::types::{ContractExecutionError, StarknetError};
use starknet_providers::ProviderError;
use starknet_providers::jsonrpc::{JsonRpcClientError, JsonRpcError};

use super::transport::Fault;
use crate::{Error, EstimateError, RejectedTransaction, RejectionKind, SendError};

/// The maximum length of a word that serves as an error code.
const WORD_MAX: usize = 40;

const POOR: &str = "the account has less STRK than this may cost";

/// Messages that accounts, the deployer and the system add around the contract's own message.
const FRAMES: [&str; 5] =
    ["ENTRYPOINT_FAILED", "argent/multicall-failed", "braavos/multicall-failed", "ENTRYPOINT_NOT_FOUND", ""];

/// The error of a read request.
pub(super) fn asking(error: ProviderError) -> Error {
    match error {
        ProviderError::StarknetError(StarknetError::ContractError(data)) => {
            Error::Reverted { code: revert_code(&flat(&data.revert_error)) }
        }
        ProviderError::StarknetError(said) => Error::Refused(cut(&describe(&said))),
        other => transport(other),
    }
}

/// An error that is not the node's own answer.
fn transport(error: ProviderError) -> Error {
    match fault(&error) {
        Some(Fault::Busy(wait)) => Error::Busy { retry_in_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) },
        Some(Fault::OtherChain { expected, found }) => {
            Error::OtherChain { expected: expected.clone(), found: found.clone() }
        }
        Some(Fault::OldNode(found)) => Error::OldNode { found: found.clone() },
        Some(Fault::Stopping) => Error::Stopping,
        Some(Fault::NotSent(text) | Fault::Lost(text) | Fault::Lags(text)) => Error::Down(text.clone()),
        None => match error {
            ProviderError::RateLimited => Error::Busy { retry_in_ms: 1_000 },
            error => Error::Down(cut(&error.to_string())),
        },
    }
}

/// The outcome of sending a transaction that failed.
pub(super) fn sending(error: ProviderError) -> SendError {
    match error {
        ProviderError::StarknetError(said) => SendError::Refused(refused(&said)),
        other if let Some(refused) = refused_otherwise(&other) => SendError::Refused(refused),
        other => match fault(&other) {
            Some(fault) if fault.is_harmless() => SendError::NotSent(transport(other)),
            _ => SendError::Unknown(cut(&other.to_string())),
        },
    }
}

pub(super) fn estimating(error: ProviderError) -> EstimateError {
    match error {
        ProviderError::StarknetError(said) => {
            let refused = refused(&said);
            match refused.kind {
                RejectionKind::Reverting(code) => {
                    EstimateError::Reverted { reason: ending(&refused.detail, &code), code }
                }
                _ => EstimateError::Refused(refused),
            }
        }
        other => EstimateError::Failed(transport(other)),
    }
}

type RpcError = JsonRpcClientError<Fault>;

fn fault(error: &ProviderError) -> Option<&Fault> {
    let ProviderError::Other(inner) = error else { return None };
    match inner.as_any().downcast_ref::<RpcError>()? {
        JsonRpcClientError::TransportError(fault) => Some(fault),
        JsonRpcClientError::JsonError(_) | JsonRpcClientError::JsonRpcError(_) => None,
    }
}

/// A node's refusal of a transaction.
pub(super) fn refused(said: &StarknetError) -> RejectedTransaction {
    let text = describe(said);
    let kind = match said {
        StarknetError::InvalidTransactionNonce(_) => RejectionKind::NonceUsed,
        StarknetError::DuplicateTx => RejectionKind::Duplicate,
        StarknetError::InsufficientAccountBalance => RejectionKind::InsufficientBalance,
        StarknetError::InsufficientResourcesForValidate | StarknetError::FeeBelowMinimum => {
            RejectionKind::InsufficientBounds
        }
        StarknetError::ReplacementTransactionUnderpriced => RejectionKind::Underpriced,
        // Nodes pass on as unexpected what the gateway says with a code that they do not know.
        StarknetError::ValidationFailure(text) | StarknetError::UnexpectedError(text) => {
            not_valid(text).unwrap_or(RejectionKind::Other)
        }
        StarknetError::TransactionExecutionError(_) if is_about_nonce(&text) => RejectionKind::NonceUsed,
        StarknetError::TransactionExecutionError(_) if is_about_signature(&text) => RejectionKind::BadSignature,
        StarknetError::TransactionExecutionError(_) | StarknetError::ContractError(_) => {
            RejectionKind::Reverting(revert_code(&text))
        }
        _ => RejectionKind::Other,
    };
    let detail = match (&kind, said) {
        (RejectionKind::InsufficientBalance, StarknetError::ValidationFailure(text)) => format!("{POOR}: {text}"),
        _ => text,
    };
    RejectedTransaction { kind, detail: cut(&detail) }
}

/// The same for an error code that is not Starknet's. Its text tells what is wrong with the transaction.
fn refused_otherwise(error: &ProviderError) -> Option<RejectedTransaction> {
    let ProviderError::Other(inner) = error else { return None };
    let JsonRpcClientError::JsonRpcError(JsonRpcError { message, data, .. }) =
        inner.as_any().downcast_ref::<RpcError>()?
    else {
        return None;
    };
    let text = data.iter().fold(message.clone(), |text, data| format!("{text}: {data}"));
    Some(RejectedTransaction { kind: not_valid(&text)?, detail: cut(&text) })
}

/// Why a transaction is invalid. The gateway uses one code for all reasons, so only the text distinguishes them.
fn not_valid(text: &str) -> Option<RejectionKind> {
    let lower = text.to_ascii_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| lower.contains(part));
    if is_about_nonce(text) {
        Some(RejectionKind::NonceUsed)
    } else if has(&["gas amount is too high", "gasamounttoohigh", "gas_amount_too_high"]) {
        Some(RejectionKind::TooMuchGas)
    } else if has(&["exceed balance", "exceeds balance", "exceedbalance", "exceedsbalance"]) {
        Some(RejectionKind::InsufficientBalance)
    } else if has(&[
        "resource bounds",
        "gas price",
        "gas_price_too_low",
        "gaspricetoolow",
        "gas amount",
        "gasamounttoolow",
    ]) || revert_code(text) == "out_of_gas"
    {
        Some(RejectionKind::InsufficientBounds)
    } else if has(&["signature", "invalid_sig", "invalid-owner-sig"]) {
        Some(RejectionKind::BadSignature)
    } else {
        None
    }
}

fn describe(said: &StarknetError) -> String {
    match said {
        StarknetError::ContractError(data) => flat(&data.revert_error),
        StarknetError::TransactionExecutionError(data) => flat(&data.execution_error),
        StarknetError::InvalidTransactionNonce(text) => format!("invalid transaction nonce: {text}"),
        StarknetError::ValidationFailure(text) => format!("validation failed: {text}"),
        StarknetError::InsufficientAccountBalance => POOR.to_owned(),
        StarknetError::UnexpectedError(text) | StarknetError::CompilationFailed(text) => text.clone(),
        other => other.to_string(),
    }
}

/// The message of the innermost frame.
fn flat(error: &ContractExecutionError) -> String {
    let mut frame = error;
    loop {
        match frame {
            ContractExecutionError::Nested(nested) => frame = &nested.error,
            ContractExecutionError::Message(text) => return text.clone(),
        }
    }
}

fn is_about_nonce(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("transaction nonce") || text.contains("invalidnonce")
}

fn is_about_signature(text: &str) -> bool {
    text.contains("invalid signature") || text.contains("__validate__") && text.contains("signature")
}

/// The quoted parts of a text, in order: short words in `('…')`, messages of `assert!` in `"…"`.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            rest = rest.get(rest.find(['"', '('])?..)?;
            let (open, close) = if rest.starts_with('"') { ("\"", "\"") } else { ("('", "')") };
            match rest.strip_prefix(open).and_then(|inner| inner.split_once(close)) {
                Some((word, behind)) => {
                    rest = behind;
                    return Some(word.trim_matches('\\'));
                }
                None => rest = rest.get(1..)?,
            }
        }
    })
}

/// The contract's own message in a node's answer, in lower case: the last quoted part that is not in [`FRAMES`].
/// Numbers are no message: some nodes repeat the message as a list of felts.
pub fn revert_code(text: &str) -> String {
    let is_number =
        |word: &str| word.strip_prefix("0x").is_some_and(|hex| hex.bytes().all(|it| it.is_ascii_hexdigit()));
    let last = || quoted(text).filter(|word| !FRAMES.contains(word) && !is_number(word)).last().map(str::to_owned);
    let known = [
        ("Insufficient max L", "out_of_gas"),
        ("Out of gas", "out_of_gas"),
        ("out of gas", "out_of_gas"),
        ("has no remaining steps", "out_of_gas"),
        ("nsufficient fee token balance", "insufficient_balance"),
        ("exceeds balance", "insufficient_balance"),
        ("ENTRYPOINT_NOT_FOUND", "entrypoint_not_found"),
        ("EntryPointNotFound", "entrypoint_not_found"),
        ("is not deployed", "contract_not_found"),
    ];
    let known = || known.iter().find(|(part, _)| text.contains(part)).map(|(_, word)| (*word).to_owned());
    let word = last().or_else(known).unwrap_or_else(|| "reverted".to_owned());
    let sane = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '_' };
    word.chars().take(WORD_MAX).map(sane).collect()
}

/// The reason, ending with the contract's own message in capitals.
pub(super) fn ending(reason: &str, code: &str) -> String {
    let end = format!(": '{}'", code.to_ascii_uppercase());
    cut_to(reason, REASON_MAX - end.len()) + &end
}

fn cut(text: &str) -> String {
    cut_to(text, REASON_MAX)
}

/// The last `most` bytes of a text. The contract's message is at the end.
fn cut_to(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let begin = text.ceil_char_boundary(text.len() - most + '…'.len_utf8());
    format!("…{}", text.get(begin..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_the_contract_is_found_among_the_frames() {
        let cases = [
            ("Execution failed. Failure reason: 0x484153485f4d49534d41544348 ('HASH_MISMATCH').\n", "hash_mismatch"),
            (
                "Failure reason: (0x1 ('argent/multicall-failed'), 0x2 ('NO_SUCH_JOB'), 0x3 ('ENTRYPOINT_FAILED')).",
                "no_such_job",
            ),
            ("0x1 ('u256_sub Overflow'), 0x3 ('ENTRYPOINT_FAILED')", "u256_sub_overflow"),
            ("0x1 ('ERC20: insufficient balance')", "erc20__insufficient_balance"),
            ("Insufficient max L2Gas: max amount: 1874880, actual used: 2240800.", "out_of_gas"),
            ("Could not reach the end of the program. RunResources has no remaining steps.", "out_of_gas"),
            ("0x3 ('ENTRYPOINT_NOT_FOUND'), 0x3 ('ENTRYPOINT_FAILED')", "entrypoint_not_found"),
            ("Execution failed. Failure reason: \"Job is closed\".", "job_is_closed"),
            ("Failure reason: (\"Job is closed\", 0x454e ('ENTRYPOINT_FAILED')).", "job_is_closed"),
            ("Failure reason: (0x1 ('NO_SUCH_JOB'), \"\")", "no_such_job"),
            ("{\\\"error\\\": \\\"Job is closed\\\"}", "job_is_closed"),
            ("0x504155534544 ('PAUSED').\n [\"0x504155534544\"]", "paused"),
            ("", "reverted"),
            ("('", "reverted"),
            ("(\"", "reverted"),
        ];
        for (text, expected) in cases {
            assert_eq!(revert_code(text), expected, "{text}");
        }
    }

    #[test]
    fn an_invalid_transaction_is_classified_by_the_text() {
        let price = "Resource bounds were not satisfied: Max L1DataGas price (235129044270) is lower than the actual gas \
                     price: 863576035385.";
        let poor = "Resources bounds ({ l1_gas: { max_amount: 0, max_price_per_unit: 4 }, l2_gas: { max_amount: 9, \
                    max_price_per_unit: 5 }, l1_data_gas: { max_amount: 6, max_price_per_unit: 9 } }) exceed balance (0).";
        let cases = [
            (price, RejectionKind::InsufficientBounds),
            ("Max L2Gas amount (1) is lower than the minimal gas amount: 520000.", RejectionKind::InsufficientBounds),
            ("TransactionFeeError(MaxL1GasPriceTooLow { max: 1 })", RejectionKind::InsufficientBounds),
            (poor, RejectionKind::InsufficientBalance),
            ("Max fee (308264936364000) exceeds balance (7443707172597).", RejectionKind::InsufficientBalance),
            ("TransactionFeeError(L1GasBoundsExceedBalance { max_amount: 3 })", RejectionKind::InsufficientBalance),
            ("Invalid transaction nonce of contract at address 0x2.", RejectionKind::NonceUsed),
            ("0x4163 ('Account: invalid signature')", RejectionKind::BadSignature),
            ("0x6172 ('argent/invalid-owner-sig')", RejectionKind::BadSignature),
            ("0x494e ('INVALID_SIG')", RejectionKind::BadSignature),
            ("Requested contract address 0x2 is not deployed.", RejectionKind::Other),
        ];
        for (text, kind) in cases {
            let told = refused(&StarknetError::ValidationFailure(text.to_owned()));
            assert_eq!(told.kind, kind, "{text}");
            assert_eq!(told.detail.contains("less STRK"), kind == RejectionKind::InsufficientBalance, "{told}");
        }
    }

    #[test]
    fn a_long_reason_keeps_its_end() {
        let reason = format!("{}€ ('STALE_EPOCH')", "é".repeat(REASON_MAX));
        let kept = ending(&reason, "stale_epoch");
        assert!(kept.len() <= REASON_MAX && kept.ends_with("('STALE_EPOCH'): 'STALE_EPOCH'"), "{kept}");
        assert_eq!(cut("short"), "short");
    }
}
