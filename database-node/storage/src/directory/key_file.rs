//! The `ENCRYPTION` file of a data directory: the master key's id, and the wrapped directory key.
//!
//! ```text
//! pliantdb encryption 1
//! cipher XAES-256-GCM
//! master-key local-f4a89f2f0c847d5e
//! directory-key 8c0f…
//! ```

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use pliantdb_core::shorten;
use zeroize::Zeroizing;

use crate::directory::{DataDirectory, sync_directory};
use crate::encryption::{EncryptionError, KeyVault, SecretKey, VaultError};
use crate::error::StorageError;

pub(crate) const FILE: &str = "ENCRYPTION";
/// The file's name while it is being written.
pub(crate) const NEW_FILE: &str = "ENCRYPTION.new";
/// Read limit, above the size of any real file.
const MAX_SIZE: u64 = 64 << 10;
const FIRST_LINES: &str = "pliantdb encryption 1\ncipher XAES-256-GCM\n";

/// Returns the directory key: generated for a new directory, otherwise unwrapped. `None` if the directory is not
/// encrypted.
pub(crate) fn directory_key(
    directory: &DataDirectory,
    vault: Option<&dyn KeyVault>,
) -> Result<Option<SecretKey>, StorageError> {
    let path = directory.path();
    match (directory.is_new(), directory.is_encrypted(), vault) {
        (_, false, None) => Ok(None),
        (true, true, Some(vault)) => create_directory_key(path, vault).map(Some),
        (false, true, Some(vault)) => read(path, vault).map(Some),
        (_, true, None) => Err(EncryptionError::KeyMissing {
            path: path.to_owned(),
            needed: Header::read(path)?.master_key,
        }
        .into()),
        (_, false, Some(_)) => Err(EncryptionError::NotEncrypted {
            path: path.to_owned(),
        }
        .into()),
    }
}

/// Generates and stores the key of a directory that has no data yet.
pub(crate) fn create_directory_key(path: &Path, vault: &dyn KeyVault) -> Result<SecretKey, StorageError> {
    let key = SecretKey::generate().map_err(|reason| failed(path, vault, "generate", VaultError(reason)))?;
    write(path, vault, &key)?;
    Ok(key)
}

/// Returns the id of the master key of the directory at `path`, or `None` if it is not encrypted.
pub(crate) fn master_key_of(path: &Path) -> Result<Option<String>, StorageError> {
    if path.join(FILE).exists() {
        Ok(Some(Header::read(path)?.master_key))
    } else {
        Ok(None)
    }
}

fn failed(path: &Path, vault: &dyn KeyVault, action: &'static str, reason: VaultError) -> EncryptionError {
    EncryptionError::Vault {
        path: path.to_owned(),
        key: vault.key_id(),
        action,
        reason,
    }
}

fn read(path: &Path, vault: &dyn KeyVault) -> Result<SecretKey, StorageError> {
    let header = Header::read(path)?;
    let given = vault.key_id();
    if header.master_key != given {
        if let Some(previous) = vault.previous(&header.master_key) {
            let key = read(path, previous)?;
            write(path, vault, &key)?;
            tracing::info!(from = header.master_key, to = given, "Rotated the master key");
            return Ok(key);
        }
        return Err(EncryptionError::WrongKey {
            path: path.to_owned(),
            needed: header.master_key,
            given,
        }
        .into());
    }
    let unwrapped = vault.unwrap(&header.directory_key);
    let mut bytes = unwrapped.map_err(|reason| failed(path, vault, "unwrap", reason))?;
    SecretKey::take(&mut bytes).ok_or_else(|| {
        let reason = VaultError("the unwrapped data is not a valid key".to_owned());
        failed(path, vault, "unwrap", reason).into()
    })
}

/// Replaces the file atomically.
pub(crate) fn write(path: &Path, vault: &dyn KeyVault, key: &SecretKey) -> Result<(), StorageError> {
    let id = vault.key_id();
    if id.is_empty() || id.len() > 200 || id.chars().any(char::is_control) || id.trim() != id {
        let reason = VaultError("the key id must be one line of 1 to 200 printable characters".to_owned());
        return Err(failed(path, vault, "wrap", reason).into());
    }
    let secret = Zeroizing::new(key.bytes().to_vec());
    let wrapped = vault
        .wrap(&secret)
        .map_err(|reason| failed(path, vault, "wrap", reason))?;
    // Verify before replacing the old file: if the vault could not unwrap the key, all data would be lost.
    match vault.unwrap(&wrapped) {
        Ok(unwrapped) if unwrapped == secret => {}
        Ok(_) => {
            let reason = VaultError("the unwrapped key differs from the key that was wrapped".to_owned());
            return Err(failed(path, vault, "unwrap", reason).into());
        }
        Err(reason) => return Err(failed(path, vault, "unwrap", reason).into()),
    }
    let header = Header {
        master_key: id,
        directory_key: wrapped,
    };
    let (new, file) = (path.join(NEW_FILE), path.join(FILE));
    let replace = || {
        let mut output = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&new)?;
        output.write_all(header.text().as_bytes())?;
        output.sync_all()?;
        fs::rename(&new, &file)?;
        sync_directory(path)
    };
    replace().map_err(|error| StorageError::io("write", &file, error))
}

pub(crate) struct Header {
    master_key: String,
    directory_key: Vec<u8>,
}

impl Header {
    fn read(path: &Path) -> Result<Self, StorageError> {
        let file = path.join(FILE);
        let read = || -> io::Result<Vec<u8>> {
            let mut bytes = Vec::new();
            File::open(&file)?.take(MAX_SIZE).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let bytes = read().map_err(|error| StorageError::io("read", &file, error))?;
        Self::parse(&String::from_utf8_lossy(&bytes)).map_err(|reason| {
            let path = file.clone();
            EncryptionError::Header { path, reason }.into()
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix(FIRST_LINES).ok_or_else(|| {
            let found: Vec<_> = text.lines().take(2).map(shorten).collect();
            format!("it begins with {found:?}, but this version expects {FIRST_LINES:?}")
        })?;
        let mut lines = rest.lines();
        let mut field = |name: &str| {
            let value = lines.next().and_then(|line| line.strip_prefix(name));
            value
                .filter(|value| !value.is_empty())
                .ok_or(format!("it has no {name}"))
        };
        let (master_key, hex) = (field("master-key ")?.to_owned(), field("directory-key ")?);
        let digits = hex.as_bytes().chunks(2).map(|pair| match pair {
            [_, _] => u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok(),
            _ => None,
        });
        let directory_key = digits.collect::<Option<Vec<u8>>>();
        Ok(Self {
            master_key,
            directory_key: directory_key.ok_or("the directory-key is not hexadecimal")?,
        })
    }

    fn text(&self) -> String {
        let hex: String = self
            .directory_key
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!(
            "{FIRST_LINES}master-key {}\ndirectory-key {hex}\n",
            self.master_key
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{FIRST_LINES, Header};

    #[test]
    fn header_text_is_stable() {
        let text = "pliantdb encryption 1\ncipher XAES-256-GCM\nmaster-key a key\ndirectory-key 00ff\n";
        let header = Header::parse(text).unwrap();
        assert_eq!(
            (header.master_key.as_str(), header.directory_key.as_slice()),
            ("a key", &[0, 0xff][..])
        );
        assert_eq!(header.text(), text);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in ".{0,100}", rest in "(master-key |directory-key |[0-9a-fé\n]){0,20}") {
            let _ = Header::parse(&text);
            let _ = Header::parse(&format!("{FIRST_LINES}{rest}"));
        }
    }
}
