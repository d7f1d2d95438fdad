//! A node's identity: an ed25519 key in a file, and conversions between its peer id and libp2p's.
//!
//! The file holds the libp2p protobuf encoding of the key, or its 32 secret bytes as hex. It is written atomically (to
//! a temporary file, synced, renamed) and readable by its owner only. The operator may give rights to the file's group,
//! as containers do. A key file that everybody can read is refused, not repaired, because the key may already have been
//! copied.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ciro_base::{files, operator_files};
use ciro_domain::PeerId;
use libp2p::identity::{Keypair, PublicKey, ed25519};

use super::Error;

/// Longest key file that is read, in bytes. The protobuf encoding has 68.
const KEY_FILE_MAX: u64 = 4_096;

/// libp2p's peer id of an ed25519 key is this header and the unhashed key.
const PEER_ID_HEADER: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// An ed25519 key pair. `Debug` shows the public half only.
#[derive(Clone)]
pub struct Identity {
    keypair: Keypair,
    id: PeerId,
}

impl Identity {
    /// Reads the key file, or creates it (mode 0600). Refuses a file that everybody can read.
    ///
    /// # Errors
    ///
    /// [`Error::Setup`] with the file and what to do about it.
    pub fn load_or_create(path: &Path) -> Result<Self, Error> {
        match Self::load(path) {
            Err(LoadError::Missing) => Self::create(path).map_err(|source| setup("create", path, &source)),
            Err(LoadError::Io(source)) => Err(setup("read", path, &source)),
            Err(LoadError::Open(mode)) => Err(Error::Setup(format!(
                "key file {} is accessible to every user of this machine (mode {mode:03o}): run `chmod o= {}`",
                path.display(),
                path.display()
            ))),
            Err(LoadError::Malformed) => Err(Error::Setup(format!(
                "key file {} does not contain an ed25519 key: expected libp2p's protobuf encoding or 64 hex digits",
                path.display()
            ))),
            Ok(identity) => Ok(identity),
        }
    }

    /// A key from 32 secret bytes, for tests and simulated workers.
    pub fn from_secret(secret: [u8; 32]) -> Self {
        // Any 32 bytes are a valid ed25519 secret.
        match ed25519::SecretKey::try_from_bytes(secret) {
            Ok(secret) => Self::of(&ed25519::Keypair::from(secret)),
            Err(error) => unreachable!("32 bytes are a key: {error}"),
        }
    }

    pub fn id(&self) -> PeerId {
        self.id
    }

    /// The ed25519 signature over `message`, 64 bytes.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        // Only RSA keys can fail to sign. An empty signature is never valid.
        self.keypair.sign(message).unwrap_or_default()
    }

    pub(super) fn keypair(&self) -> &Keypair {
        &self.keypair
    }

    fn of(pair: &ed25519::Keypair) -> Self {
        Self { id: PeerId(pair.public().to_bytes()), keypair: Keypair::from(pair.clone()) }
    }

    fn load(path: &Path) -> Result<Self, LoadError> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(LoadError::Missing),
            Err(error) => return Err(LoadError::Io(error)),
        };
        if let Some(mode) = operator_files::mode_open_to_all(&file).map_err(LoadError::Io)? {
            return Err(LoadError::Open(mode));
        }
        let mut bytes = Vec::new();
        file.take(KEY_FILE_MAX).read_to_end(&mut bytes).map_err(LoadError::Io)?;
        Self::decode(&bytes).ok_or(LoadError::Malformed)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        if let Ok(keypair) = Keypair::from_protobuf_encoding(bytes) {
            return Some(Self::of(&keypair.try_into_ed25519().ok()?));
        }
        let mut secret = [0u8; 32];
        hex::decode_to_slice(std::str::from_utf8(bytes).ok()?.trim(), &mut secret).ok()?;
        Some(Self::from_secret(secret))
    }

    fn create(path: &Path) -> io::Result<Self> {
        let identity = Self::of(&ed25519::Keypair::generate());
        let encoded = identity.keypair.to_protobuf_encoding().map_err(io::Error::other)?;
        fs::create_dir_all(files::parent(path))?;
        // Two nodes that start at the same time use different temporary files.
        let mut draft = path.as_os_str().to_owned();
        draft.push(format!(".{}.tmp", std::process::id()));
        files::publish(Path::new(&draft), path, files::PRIVATE, |file| {
            file.set_permissions(fs::Permissions::from_mode(files::PRIVATE))?;
            file.write_all(&encoded)
        })?;
        Ok(identity)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("id", &self.id).finish_non_exhaustive()
    }
}

enum LoadError {
    Missing,
    Open(u32),
    Malformed,
    Io(io::Error),
}

fn setup(verb: &str, path: &Path, source: &io::Error) -> Error {
    Error::Setup(format!("{verb} key file {}: {source}", path.display()))
}

/// Whether `signature` is a valid signature of `signer` over `message`.
pub fn verify(signer: PeerId, message: &[u8], signature: &[u8]) -> bool {
    ed25519::PublicKey::try_from_bytes(&signer.0).is_ok_and(|key| PublicKey::from(key).verify(message, signature))
}

/// Converts a peer id to libp2p's.
pub(super) fn to_libp2p(id: PeerId) -> libp2p::PeerId {
    let mut bytes = [0u8; 38];
    bytes[..6].copy_from_slice(&PEER_ID_HEADER);
    bytes[6..].copy_from_slice(&id.0);
    match libp2p::PeerId::from_bytes(&bytes) {
        Ok(peer) => peer,
        Err(error) => unreachable!("an inlined key is a peer id: {error}"),
    }
}

/// Converts a peer id from libp2p's; `None` unless it is an ed25519 key.
pub(super) fn from_libp2p(peer: &libp2p::PeerId) -> Option<PeerId> {
    let bytes = peer.to_bytes();
    let key: [u8; 32] = bytes.strip_prefix(&PEER_ID_HEADER)?.try_into().ok()?;
    Some(PeerId(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_ids_convert_both_ways_and_print_the_same() {
        let identity = Identity::from_secret([7; 32]);
        let theirs = to_libp2p(identity.id());
        assert_eq!(theirs, identity.keypair().public().to_peer_id());
        assert_eq!(theirs.to_string(), identity.id().to_string());
        assert_eq!(from_libp2p(&theirs), Some(identity.id()));
    }

    #[test]
    fn hashed_peer_ids_are_refused() {
        assert_eq!(from_libp2p(&libp2p::PeerId::random()), None);
    }

    #[test]
    fn signatures_are_valid_for_one_signer_and_message() {
        let (alice, bob) = (Identity::from_secret([1; 32]), Identity::from_secret([2; 32]));
        let signature = alice.sign(b"result");
        assert!(verify(alice.id(), b"result", &signature));
        assert!(!verify(alice.id(), b"other", &signature));
        assert!(!verify(bob.id(), b"result", &signature));
        assert!(!verify(alice.id(), b"result", &signature[1..]));
        assert!(!verify(PeerId([0xff; 32]), b"result", &signature), "not a point on the curve");
    }

    #[test]
    fn a_private_key_file_is_created_once_and_reused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys/node.key");
        let made = Identity::load_or_create(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(Identity::load_or_create(&path).unwrap().id(), made.id());
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1, "a temporary file was left");
    }

    fn write_private(path: &Path, bytes: &[u8]) {
        fs::write(path, bytes).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }

    #[test]
    fn a_key_file_may_contain_a_hex_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        write_private(&path, format!("{}\n", hex::encode([9u8; 32])).as_bytes());
        assert_eq!(Identity::load_or_create(&path).unwrap().id(), Identity::from_secret([9; 32]).id());
    }

    #[test]
    fn an_invalid_or_readable_key_file_is_refused_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        let made = Identity::load_or_create(&path).unwrap();
        for mode in [0o440, 0o640, 0o660] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(
                Identity::load_or_create(&path).unwrap().id(),
                made.id(),
                "access for the group must be allowed"
            );
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let refused = Identity::load_or_create(&path).unwrap_err().to_string();
        assert!(refused.contains("chmod o= ") && refused.contains("node.key"), "{refused}");
        assert!(!refused.contains("remove"), "without its key a node cannot go on: {refused}");
        fs::remove_file(&path).unwrap();
        write_private(&path, b"not a key");
        let refused = Identity::load_or_create(&path).unwrap_err().to_string();
        assert!(refused.contains("not contain an ed25519 key"), "{refused}");
    }
}
