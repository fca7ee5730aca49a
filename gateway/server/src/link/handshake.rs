//! The handshake of a link (a connection from a standby to a shard's owner), in which both nodes prove that
//! they know the cluster secret. The standby's preamble names the shard and the purpose of the link.
//!
//! ```text
//! both:     "FGLK", version (1 byte), nonce (32 bytes)
//! standby:  frame(tag, preamble)
//! owner:    frame(tag, reply)
//! ```
//!
//! A frame starts with its length as a big-endian `u32`, and messages are JSON. A tag is the HMAC-SHA256 of
//! the sender's role, both nonces and the message, so it can be neither replayed nor reflected. The owner
//! sends an empty frame instead of a tag to a peer that has not proved the secret.

use std::io;

use aws_lc_rs::{constant_time, hmac, rand};
use framegate_adaptor_api::internal::Handshake;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::LinkError;
use crate::listeners::Io;

const MAGIC: [u8; 4] = *b"FGLK";
const VERSION: u8 = 1;
const TAG_BYTES: usize = 32;
const FRAME_BYTES_MAX: usize = Handshake::INPUT_BYTES_MAX;

type Nonce = [u8; 32];
type Reply = Result<(), LinkError>;

#[derive(Clone, Copy)]
enum Role {
    Standby,
    Owner,
}

/// Signs and verifies the messages of one handshake.
struct Signer {
    key: Box<hmac::Key>,
    /// The standby's nonce, then the owner's.
    nonces: [Nonce; 2],
}

impl Signer {
    async fn exchange_nonces(io: &mut impl Io, key: &hmac::Key, role: Role) -> Result<Self, LinkError> {
        let mut ours = Nonce::default();
        let mut theirs = Nonce::default();
        rand::fill(&mut ours).map_err(|_| LinkError::Failed("cannot generate a nonce".to_owned()))?;
        io.write_all(&[&MAGIC[..], &[VERSION], &ours].concat()).await?;
        io.flush().await?;
        let mut head = [0; MAGIC.len() + 1];
        io.read_exact(&mut head).await?;
        let [magic @ .., version] = head;
        if magic != MAGIC {
            let reason = "the peer does not speak the link protocol; check cluster.advertise, and set \
                          listeners.cluster.tls on all nodes or on none";
            return Err(LinkError::Refused(reason.to_owned()));
        }
        if version != VERSION {
            return Err(LinkError::Refused(format!(
                "unsupported link version {version}: expected {VERSION}"
            )));
        }
        io.read_exact(&mut theirs).await?;
        let nonces = match role {
            Role::Standby => [ours, theirs],
            Role::Owner => [theirs, ours],
        };
        Ok(Self { key: Box::new(key.clone()), nonces })
    }

    fn tag(&self, sender: Role, message: &[u8]) -> hmac::Tag {
        hmac::sign(&self.key, &[&[sender as u8][..], self.nonces.as_flattened(), message].concat())
    }

    fn sign(&self, sender: Role, message: &impl Serialize) -> io::Result<Vec<u8>> {
        let message = serde_json::to_vec(message)?;
        Ok([self.tag(sender, &message).as_ref(), &message].concat())
    }

    fn verify<T: DeserializeOwned>(&self, sender: Role, frame: &[u8]) -> Result<T, LinkError> {
        let (tag, message) = frame.split_at_checked(TAG_BYTES).unwrap_or_default();
        constant_time::verify_slices_are_equal(self.tag(sender, message).as_ref(), tag)
            .map_err(|_| LinkError::Refused("cluster.secret differs between the nodes".to_owned()))?;
        serde_json::from_slice(message)
            .map_err(|error| LinkError::Refused(format!("invalid link message: {error}")))
    }
}

/// Completes the handshake of an authenticated link.
pub(crate) struct Responder(Signer);

impl Responder {
    pub(crate) async fn reply(self, io: &mut impl Io, reply: Reply) -> io::Result<()> {
        write_frame(io, &self.0.sign(Role::Owner, &reply)?).await
    }
}

/// Performs the standby's side, and returns the owner's reply.
pub(super) async fn initiate(io: &mut impl Io, key: &hmac::Key, preamble: &impl Serialize) -> Reply {
    let signer = Signer::exchange_nonces(io, key, Role::Standby).await?;
    write_frame(io, &signer.sign(Role::Standby, preamble)?).await?;
    signer.verify::<Reply>(Role::Owner, &read_frame(io).await?)?
}

/// Performs the owner's side up to its reply, and returns the preamble.
pub(super) async fn accept<T: DeserializeOwned>(
    io: &mut impl Io,
    key: &hmac::Key,
) -> Result<(T, Responder), LinkError> {
    let signer = Signer::exchange_nonces(io, key, Role::Owner).await?;
    let preamble = signer.verify(Role::Standby, &read_frame(io).await?);
    if preamble.is_err() {
        write_frame(io, &[]).await?;
    }
    Ok((preamble?, Responder(signer)))
}

pub(crate) async fn write_frame(io: &mut impl Io, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    io.write_all(&[&length.to_be_bytes()[..], content].concat()).await?;
    io.flush().await
}

pub(crate) async fn read_frame(io: &mut impl Io) -> io::Result<Vec<u8>> {
    let length = io.read_u32().await? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other(format!(
            "link frame of {length} bytes: the limit is {FRAME_BYTES_MAX}"
        )));
    }
    let mut content = vec![0; length];
    io.read_exact(&mut content).await?;
    Ok(content)
}

pub(crate) async fn write_json(io: &mut impl Io, message: &impl Serialize) -> io::Result<()> {
    write_frame(io, &serde_json::to_vec(message)?).await
}

pub(crate) async fn read_json<T: DeserializeOwned>(io: &mut impl Io) -> io::Result<T> {
    Ok(serde_json::from_slice(&read_frame(io).await?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, b"secret")
    }

    #[test]
    fn tag_covers_the_role_both_nonces_and_the_message() {
        let signer = |a, b| Signer { key: Box::new(key()), nonces: [[a; 32], [b; 32]] };
        let mut frame = signer(1, 2).sign(Role::Standby, &7).unwrap();
        assert_eq!(signer(1, 2).verify(Role::Standby, &frame), Ok(7));
        for (signer, role) in
            [(signer(1, 2), Role::Owner), (signer(3, 2), Role::Standby), (signer(1, 3), Role::Standby)]
        {
            assert!(signer.verify::<u8>(role, &frame).is_err());
        }
        frame[TAG_BYTES] = b'8';
        assert!(signer(1, 2).verify::<u8>(Role::Standby, &frame).is_err());
    }

    #[tokio::test]
    async fn invalid_handshakes_are_rejected_with_their_cause() {
        let after_hello = |frame: &[u8]| [&b"FGLK\x01"[..], &[0; 32], frame].concat();
        for (input, expected) in [
            (b"GET / HTTP/1.1".to_vec(), "does not speak the link protocol"),
            (b"FGLK\x09".to_vec(), "unsupported link version 9: expected 1"),
            (after_hello(&[0, 1, 0, 1]), "link frame of 65537 bytes"),
            (after_hello(&[0; 4]), "cluster.secret differs"),
        ] {
            let (mut peer, mut io) = tokio::io::duplex(1024);
            peer.write_all(&input).await.unwrap();
            let error = accept::<u8>(&mut io, &key()).await.err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
