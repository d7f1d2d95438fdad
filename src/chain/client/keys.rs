//! Keys in encrypted files (Web3 secret storage, version 3), compatible with other Starknet tools.
//!
//! A keystore is created readable by its owner only. One that everybody can read is accepted with a warning: it is
//! encrypted, and containers mount secrets that way. Its encryption key is derived with scrypt of moderate strength, so
//! the password should be long and random.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use serde::Deserialize;
use starknet_core::utils::get_contract_address;
use starknet_signers::SigningKey;

pub use super::account::Key;
use super::convert::{from_starknet, to_starknet};
use crate::{Error, Password, Signer};
use ciro_base::operator_files;
use ciro_domain::basics::felt::Felt;

/// The maximum size of a keystore, in bytes.
const KEYSTORE_MAX: u64 = 64 << 10;

/// The maximum size of a password file, in bytes.
const PASSWORD_MAX: u64 = 4 << 10;

/// The contract class of new accounts: OpenZeppelin's, declared on public networks and on development nodes.
pub const ACCOUNT_CLASS: &str = "0x5b4b537eaa2399e3aa99c4e2e0208ebd6c71bc1467938cd52c798c601e43564";

/// OpenZeppelin's account classes of releases 0.13 to 4. Their constructor takes only the public key, and they can be
/// deployed with a plain signature.
const ACCOUNT_CLASSES: [&str; 9] = [
    ACCOUNT_CLASS,
    "0xe2eb8f5672af4e6a4e8a8f1b44989685e668489b0a25437733756c5a34a1d6",
    "0x6d4b80c0f3c3ea9e98252403a83f8a6bacf7f7362e9ac0a8824854dca31f8a8",
    "0x4a444ef8caf8fa0db05da60bf0ad9bae264c73fa7e32c61d245406f5523174b",
    "0x7fa937960fd981bc9a7f54f02786cfa6c6f194fc66cb0c35c1588bd83448062",
    "0x79a9a12fdfa0481e8d8d46599b90226cd7247b2667358bb00636dd864002314",
    "0x2734ee58ebd4eb1c68b2b107eec8be5e766916375eaa9e590d5da3c3d88d637",
    "0x2de258cce5b9e160bf83956b09f982059582469f7e6fad07b438128317d029",
    "0x3013bf2edcf93ac575367eee41cd07bb50e809c78925817b61878db29826144",
];

/// The STRK token, in which fees are paid. It has the same address on all public networks and development nodes.
pub fn fee_token() -> Felt {
    const STRK: &str = "0x4718f5a0fc34cc1af16a1cdee98ffb20c31f5cd61d6ab07201858f4287c938d";
    STRK.parse().unwrap_or_default()
}

/// Loads the configured key.
pub(super) fn load(signer: &Signer) -> Result<Option<Key>, Error> {
    match signer {
        Signer::None => Ok(None),
        Signer::Plain(secret) => {
            let unfit =
                || Error::Key("blockchain.insecure_dev_key is not a key: expected 0x and hex digits".to_owned());
            Key::new(secret.expose().parse().map_err(|_| unfit())?).map(Some)
        }
        Signer::Keystore { file, password } => {
            let missing =
                "the keystore has no password: set blockchain.keystore_password_file, or CIRO_KEYSTORE_PASSWORD";
            let password = password.as_ref().ok_or_else(|| Error::Key(missing.to_owned()))?;
            match password {
                Password::Given(text) => open(file, text.expose()).map(Some),
                Password::File(path) => open(file, &read_password(path)?).map(Some),
            }
        }
    }
}

/// Reads the first line of a file. Logs a warning if everybody can read the file.
///
/// # Errors
///
/// [`Error::Key`]
pub fn read_password(path: &Path) -> Result<String, Error> {
    read_secret(path, "password file")
}

/// The same for other secrets. `what` is the secret's name in error messages.
///
/// # Errors
///
/// [`Error::Key`]
pub fn read_secret(path: &Path, what: &str) -> Result<String, Error> {
    let text = read_small(path, PASSWORD_MAX, what)?;
    let line = text.lines().next().unwrap_or_default();
    if line.is_empty() {
        return Err(Error::Key(format!("{what} {} is empty", path.display())));
    }
    Ok(line.to_owned())
}

/// Decrypts a keystore. This takes a moment.
///
/// # Errors
///
/// [`Error::Key`]: the file cannot be read, or the password is wrong.
pub fn open(path: &Path, password: &str) -> Result<Key, Error> {
    let text = read_small(path, KEYSTORE_MAX, "keystore")?;
    let shown = path.display();
    let sound = serde_json::from_str::<Stored>(&text).is_ok_and(|stored| stored.crypto.is_sound());
    if !sound {
        return Err(Error::Key(format!("{shown} is not a keystore, or is damaged")));
    }
    let key = SigningKey::from_keystore(path, password).map_err(|error| match error.to_string() {
        text if text.contains("Mac Mismatch") => Error::Key(format!("wrong password for keystore {shown}")),
        text => Error::Key(format!("open keystore {shown}: {text}")),
    })?;
    Key::new(from_starknet(key.secret_scalar()))
}

/// The parameters that are checked before the file is passed to the library: it panics on other lengths, and runs
/// forever with excessive work factors.
#[derive(Deserialize)]
struct Stored {
    crypto: Crypto,
}

#[derive(Deserialize)]
struct Crypto {
    cipherparams: Cipher,
    ciphertext: String,
    kdfparams: Work,
}

#[derive(Deserialize)]
struct Cipher {
    iv: String,
}

#[derive(Deserialize)]
struct Work {
    dklen: u64,
    /// For scrypt.
    n: Option<u64>,
    r: Option<u64>,
    p: Option<u64>,
    /// For PBKDF2.
    c: Option<u64>,
}

impl Crypto {
    fn is_sound(&self) -> bool {
        let Work { dklen, n, r, p, c } = self.kdfparams;
        let within = |number: Option<u64>, most: u64| number.is_none_or(|number| (1..=most).contains(&number));
        let work = within(n, 1 << 20) && within(r, 32) && within(p, 16) && within(c, 10_000_000);
        self.cipherparams.iv.len() == 32 && self.ciphertext.len() == 64 && dklen == 32 && work
    }
}

/// Creates a keystore with a new key.
///
/// # Errors
///
/// [`Error::Key`]: the file exists, or cannot be written.
pub fn create(path: &Path, password: &str) -> Result<Key, Error> {
    import(path, password, from_starknet(SigningKey::from_random().secret_scalar()))
}

/// Creates a keystore with a given key.
///
/// # Errors
///
/// Those of [`create`], and [`Error::Key`] for an invalid key.
pub fn import(path: &Path, password: &str, secret: Felt) -> Result<Key, Error> {
    let key = Key::new(secret)?;
    if password.is_empty() {
        return Err(Error::Key("the password is empty".to_owned()));
    }
    write(path, password, &key).map_err(|why| Error::Key(format!("write keystore {}: {why}", path.display())))?;
    Ok(key)
}

/// Whether accounts of this class can be deployed here. The address that would be computed for another class is wrong,
/// and tokens sent there are lost.
///
/// # Errors
///
/// [`Error::Key`]: the class is unsupported or unknown.
pub fn check_class(class: Felt) -> Result<(), Error> {
    if ACCOUNT_CLASSES.iter().any(|known| known.parse() == Ok(class)) {
        return Ok(());
    }
    Err(Error::Key(format!(
        "accounts of class {class} cannot be created with this command, only OpenZeppelin's. Deploy the account with \
         its wallet, and set blockchain.account_address"
    )))
}

/// The address of a key's account, if it is deployed from this class with this salt.
pub fn account_address(public: Felt, class_hash: Felt, salt: Felt) -> Felt {
    from_starknet(get_contract_address(
        to_starknet(salt),
        to_starknet(class_hash),
        &[to_starknet(public)],
        to_starknet(Felt::ZERO),
    ))
}

/// Writes the keystore. The library creates files with default permissions, so it writes into a private directory
/// first.
fn write(path: &Path, password: &str, key: &Key) -> Result<(), String> {
    let name = path.file_name().ok_or("the path has no file name")?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let text = |error: std::io::Error| error.to_string();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(text)?;
    let private = fs::Permissions::from_mode(0o700);
    let aside = tempfile::Builder::new().prefix(".keystore-").permissions(private).tempdir_in(parent).map_err(text)?;
    let draft = aside.path().join(name);
    key.signing().save_as_keystore(&draft, password).map_err(|error| error.to_string())?;
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o600)).map_err(text)?;
    OpenOptions::new().read(true).open(&draft).and_then(|file| file.sync_all()).map_err(text)?;
    // Unlike a rename, a hard link does not replace an existing file.
    fs::hard_link(&draft, path).map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => "the file already exists".to_owned(),
        _ => error.to_string(),
    })
}

/// Reads a small file. Logs a warning if everybody can read it.
fn read_small(path: &Path, most: u64, what: &str) -> Result<String, Error> {
    let shown = path.display();
    let failed = |error: std::io::Error| Error::Key(format!("read {what} {shown}: {error}"));
    let file = fs::File::open(path).map_err(failed)?;
    let about = file.metadata().map_err(failed)?;
    // Pipes are allowed, as created by `<(…)` in a shell.
    if about.is_dir() || about.len() > most {
        return Err(Error::Key(format!("{what} {shown} is not a file of at most {most} bytes")));
    }
    operator_files::warn_if_open_to_all(&file, what, path).map_err(failed)?;
    operator_files::read_text(file, most).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Secret;

    const SECRET: &str = "0x139fe4d6f02e666e86a6f58e65060f115cd3c185bd9e98bd829636931458f79";
    const PUBLIC: &str = "0x2c5dbad71c92a45cc4b40573ae661f8147869a91d57b8d9b8f48c8af7f83159";

    fn secret() -> Felt {
        SECRET.parse().unwrap()
    }

    fn refused<T>(answer: Result<T, Error>) -> String {
        match answer {
            Err(Error::Key(text)) => text,
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("it was taken"),
        }
    }

    #[test]
    fn a_key_is_restored_from_its_keystore_which_only_the_owner_can_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys/key.json");
        assert_eq!(import(&path, "hunter2", secret()).unwrap().public().to_string(), PUBLIC);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path().join("keys")).unwrap().count(), 1, "no draft is left");
        assert_eq!(open(&path, "hunter2").unwrap().public().to_string(), PUBLIC);
        let text = refused(open(&path, "hunter3"));
        assert!(text.contains("wrong password") && !text.contains("hunter"), "{text}");
        assert!(refused(import(&path, "x", secret())).contains("the file already exists"));
        for mode in [0o440, 0o640, 0o444] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(
                open(&path, "hunter2").unwrap().public().to_string(),
                PUBLIC,
                "a keystore that everybody can read is accepted"
            );
        }
    }

    #[test]
    fn only_classes_whose_address_follows_from_the_key_are_accepted() {
        for class in ACCOUNT_CLASSES {
            assert!(check_class(class.parse().unwrap()).is_ok(), "{class}");
        }
        // The class of Ready, whose constructor also takes a guardian.
        let ready = "0x36078334509b514626504edc9fb252328d1a240e4e948bef8d0c08dff45927f".parse().unwrap();
        assert!(refused(check_class(ready)).contains("blockchain.account_address"));
    }

    #[test]
    fn every_new_key_is_different() {
        let dir = tempfile::tempdir().unwrap();
        let keys = ["a", "b"].map(|name| create(&dir.path().join(name), "p").unwrap().public());
        assert_ne!(keys[0], keys[1]);
        assert!(refused(create(&dir.path().join("c"), "")).contains("the password is empty"));
    }

    #[test]
    fn invalid_keystores_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.json");
        assert!(refused(open(&path, "p")).starts_with("read keystore "));
        for text in ["", "{}", "not json", &"x".repeat(70 << 10)] {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            refused(open(&path, "p"));
        }
    }

    #[test]
    fn the_password_is_configured_or_the_first_line_of_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, file) = (dir.path().join("key.json"), dir.path().join("password"));
        import(&path, "hunter2", secret()).unwrap();
        fs::write(&file, "hunter2\nignored\n").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o444)).unwrap();
        let signer = |password| Signer::Keystore { file: path.clone(), password };
        for password in [Password::File(file.clone()), Password::Given(Secret::new("hunter2"))] {
            let key = load(&signer(Some(password))).unwrap().unwrap();
            assert_eq!(key.public().to_string(), PUBLIC);
        }
        assert!(refused(load(&signer(None))).contains("CIRO_KEYSTORE_PASSWORD"));
        let empty = dir.path().join("empty");
        fs::write(&empty, "").unwrap();
        assert!(refused(load(&signer(Some(Password::File(empty.clone()))))).starts_with("password file "));
        assert!(refused(read_secret(&empty, "key file")).starts_with("key file "), "the error names the kind of file");
    }

    #[test]
    fn plain_keys_are_checked_and_never_shown() {
        assert!(load(&Signer::None).unwrap().is_none());
        let plain = |text: &str| load(&Signer::Plain(Secret::new(text)));
        assert_eq!(plain(SECRET).unwrap().unwrap().public().to_string(), PUBLIC);
        let beyond = "0x800000000000010ffffffffffffffffb781126dcae7b2321e66a241adc64d2f";
        for text in ["0x0", "hunter2", "", beyond] {
            let said = refused(plain(text));
            assert!(!said.contains("hunter") && !said.contains("cae7b2321"), "{said}");
        }
        assert_eq!(format!("{:?}", Signer::Plain(Secret::new("hunter2"))), "Plain((hidden))");
    }
}
