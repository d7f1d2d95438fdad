//! The account and its private key.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Bounds, Call};
use starknet_accounts::{Account, ExecutionEncoding, PreparedExecutionV3, SingleOwnerAccount};
use starknet_core::crypto::{EcdsaSignError, Signature};
use starknet_core::types::Felt as Theirs;
use starknet_signers::{Signer, SignerInteractivityContext, SigningKey, VerifyingKey};

use super::Provider;
use super::convert::{call, from_starknet, to_starknet};
use crate::calls::combined;
use crate::{Error, Handle};

/// The order of the curve, big-endian. A private key is smaller.
const ORDER: [u8; 32] = {
    let (high, low) = (0x0800_0000_0000_0010_ffff_ffff_ffff_ffff_u128, 0xb781_126d_cae7_b232_1e66_a241_adc6_4d2f_u128);
    let (high, low) = (high.to_be_bytes(), low.to_be_bytes());
    let mut order = [0; 32];
    let mut at = 0;
    while at < 16 {
        order[at] = high[at];
        order[at + 16] = low[at];
        at += 1;
    }
    order
};

/// A private key. Has no `Debug`, and is overwritten when dropped; the copies that the `starknet` crate makes live for
/// one signature.
pub struct Key {
    secret: [u8; 32],
    public: Felt,
}

impl Key {
    /// # Errors
    ///
    /// [`Error::Key`]: the number is not a valid private key.
    pub fn new(secret: Felt) -> Result<Self, Error> {
        let unfit = || Error::Key("the private key is not valid on Starknet's curve".to_owned());
        // The `starknet` crate panics on some invalid keys.
        if secret == Felt::ZERO || secret.to_bytes() >= ORDER {
            return Err(unfit());
        }
        let signing = SigningKey::from_secret_scalar(to_starknet(secret));
        Ok(Self { secret: secret.to_bytes(), public: from_starknet(signing.verifying_key().scalar()) })
    }

    /// The public key, which the account contract stores.
    pub fn public(&self) -> Felt {
        self.public
    }

    /// Deterministic: the same hash always gets the same signature.
    pub(super) fn sign(&self, hash: Theirs) -> Result<Signature, EcdsaSignError> {
        self.signing().sign(&hash)
    }

    pub(super) fn signing(&self) -> SigningKey {
        SigningKey::from_secret_scalar(Theirs::from_bytes_be(&self.secret))
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        self.secret.fill(0);
        // Prevents the compiler from removing the line above.
        std::hint::black_box(&self.secret);
    }
}

type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Written out as `async_trait` would expand it.
impl Signer for Key {
    type GetPublicKeyError = !;
    type SignError = EcdsaSignError;

    fn get_public_key<'this, 'later>(&'this self) -> Later<'later, Result<VerifyingKey, !>>
    where
        'this: 'later,
        Self: 'later,
    {
        Box::pin(async { Ok(VerifyingKey::from_scalar(to_starknet(self.public))) })
    }

    fn sign_hash<'this, 'hash, 'later>(
        &'this self,
        hash: &'hash Theirs,
    ) -> Later<'later, Result<Signature, EcdsaSignError>>
    where
        'this: 'later,
        'hash: 'later,
        Self: 'later,
    {
        Box::pin(async { self.sign(*hash) })
    }

    fn is_interactive(&self, _: SignerInteractivityContext<'_>) -> bool {
        false
    }
}

/// Signs and encodes transactions.
pub(super) type Owner = SingleOwnerAccount<Provider, Arc<Key>>;

impl Handle {
    fn key(&self) -> Result<&Arc<Key>, Error> {
        self.0.client.key.as_ref().ok_or_else(|| Error::Key("this node has no key for the account".to_owned()))
    }

    /// A signature in the account's format.
    pub(super) fn sign(&self, hash: Felt) -> Result<Vec<Theirs>, Error> {
        let signature = self.key()?.sign(to_starknet(hash)).map_err(|error| Error::Key(format!("sign: {error}")))?;
        Ok(vec![signature.r, signature.s])
    }

    /// # Errors
    ///
    /// [`Error::Key`] without a key; [`Error::Down`] before an endpoint has reported its chain id.
    pub(super) fn owner(&self) -> Result<Owner, Error> {
        self.owner_with(self.provider().clone())
    }

    /// Like [`Self::owner`], with another provider for its requests.
    pub(super) fn owner_with(&self, provider: Provider) -> Result<Owner, Error> {
        let key = Arc::clone(self.key()?);
        let unknown = || Error::Down("no endpoint has reported its chain id yet".to_owned());
        let chain = self.chain_id().ok_or_else(unknown)?;
        let account = to_starknet(self.options().account);
        Ok(Owner::new(provider, key, account, to_starknet(chain), ExecutionEncoding::New))
    }
}

/// The calls in the form in which they are signed and sent, combined as far as the contract allows.
pub(super) fn prepared<'a>(
    owner: &'a Owner,
    nonce: u64,
    calls: impl Iterator<Item = &'a Call>,
    bounds: &Bounds,
) -> Result<PreparedExecutionV3<'a, Owner>, Error> {
    owner
        .execute_v3(combined(calls).iter().map(call).collect())
        .nonce(nonce.into())
        .l1_gas(bounds.l1_gas)
        .l1_gas_price(bounds.l1_gas_price)
        .l2_gas(bounds.l2_gas)
        .l2_gas_price(bounds.l2_gas_price)
        .l1_data_gas(bounds.l1_data_gas)
        .l1_data_gas_price(bounds.l1_data_gas_price)
        .tip(bounds.tip)
        .prepared()
        .map_err(|error| Error::Refused(error.to_string()))
}
