//! One end of a pipe as a state machine without I/O: its two buffers, its credits, and the frame to send next.
//!
//! Invariants, whatever the peer sends:
//!
//! * At most [`CREDIT`] bytes wait to be read, and at most [`DATA_MAX`] wait to be sent.
//! * Every byte that was accepted for sending has its credit, so the pipe can be closed without waiting for a reader.
//! * At most [`URGENT_MAX`] bytes are under way without room in the link's window.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes, BytesMut};

use super::frames::{DATA_MAX, Frame, Violation};

/// Bytes that a sender may be ahead of the reader: 3.5 MB/s at a round trip of 150 ms.
pub const CREDIT: usize = 512 << 10;

/// The reader returns credit in steps of this size. The sender has the rest meanwhile, so no timer is needed.
const CREDIT_STEP: usize = CREDIT / 8;

/// Bytes that pass without waiting for the window, such as keystrokes and their echoes.
pub const URGENT_MAX: usize = 4 << 10;

/// Unconfirmed parts. Beyond this, bytes wait and form larger parts.
const PARTS_MAX: usize = 256;

/// What the sending task must do.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Send(Frame),
    /// Reserve room for up to so many bytes in the window, and call [`Flow::take_part`].
    Reserve(usize),
    Wait,
    /// Nothing more will be sent.
    Done,
}

/// How far a direction is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    #[default]
    Open,
    /// Its sender writes no more.
    Ended,
    /// Its sender also reads no more.
    Closed,
}

/// `R` is the room of a part in the window.
pub struct Flow<R> {
    unread: BytesMut,
    /// Bytes that the peer may still send.
    peers_credit: usize,
    /// Bytes that were read, and whose credit has not been returned.
    read: usize,
    /// Parts that have arrived, and have not been confirmed.
    arrived: usize,
    peers_stage: Stage,

    unsent: BytesMut,
    /// Bytes that may still be accepted for sending.
    credit: usize,
    /// The unconfirmed parts, each with the urgent bytes that were sent just before it.
    parts: VecDeque<(R, usize)>,
    /// Urgent bytes that no confirmed part has followed, and those of them that no part has followed.
    urgent: usize,
    urgent_since_part: usize,
    stage: Stage,
    sent_stage: Stage,
}

impl<R> Default for Flow<R> {
    fn default() -> Self {
        Self {
            unread: BytesMut::new(),
            peers_credit: CREDIT,
            read: 0,
            arrived: 0,
            peers_stage: Stage::Open,
            unsent: BytesMut::new(),
            credit: CREDIT,
            parts: VecDeque::new(),
            urgent: 0,
            urgent_since_part: 0,
            stage: Stage::Open,
            sent_stage: Stage::Open,
        }
    }
}

impl<R> Flow<R> {
    pub fn stage(&self) -> Stage {
        self.stage
    }

    pub fn peers_stage(&self) -> Stage {
        self.peers_stage
    }

    /// Accepts as many bytes as credit and buffer allow, and returns their number.
    pub fn write(&mut self, bytes: &[u8]) -> usize {
        let length = bytes.len().min(self.credit).min(DATA_MAX - self.unsent.len());
        self.unsent.extend_from_slice(&bytes[..length]);
        self.credit -= length;
        length
    }

    pub fn unread(&self) -> &[u8] {
        &self.unread
    }

    /// Removes bytes that were read. True if credit is due.
    pub fn consume(&mut self, length: usize) -> bool {
        self.unread.advance(length);
        self.read += length;
        self.read >= CREDIT_STEP
    }

    /// The peer learns of it after the bytes that were accepted.
    pub fn advance_to(&mut self, stage: Stage) {
        self.stage = self.stage.max(stage);
    }

    /// Takes a frame of the peer. Returns the room of the parts that it confirms.
    pub fn receive(&mut self, frame: Frame) -> Result<Vec<R>, Violation> {
        match frame {
            Frame::Urgent(bytes) => self.receive_data(&bytes)?,
            Frame::Part(bytes) => {
                self.receive_data(&bytes)?;
                self.arrived += 1;
            }
            Frame::Arrived(count) => return self.confirm(count),
            Frame::Credit(bytes) if bytes > CREDIT - self.credit - self.unsent.len() => {
                return Err(Violation("credit for bytes that were not sent"));
            }
            Frame::Credit(bytes) => self.credit += bytes,
            Frame::End => self.peers_stage = self.peers_stage.max(Stage::Ended),
            Frame::Close => self.peers_stage = Stage::Closed,
        }
        Ok(Vec::new())
    }

    fn receive_data(&mut self, bytes: &[u8]) -> Result<(), Violation> {
        if self.peers_stage != Stage::Open {
            return Err(Violation("data after the end"));
        }
        self.peers_credit = self.peers_credit.checked_sub(bytes.len()).ok_or(Violation("data without credit"))?;
        self.unread.extend_from_slice(bytes);
        Ok(())
    }

    fn confirm(&mut self, count: usize) -> Result<Vec<R>, Violation> {
        if count > self.parts.len() {
            return Err(Violation("confirmation of parts that were not sent"));
        }
        let (rooms, urgent): (Vec<R>, Vec<usize>) = self.parts.drain(..count).unzip();
        self.urgent -= urgent.iter().sum::<usize>();
        Ok(rooms)
    }

    /// Confirmations and credits go first, because they never wait for the window.
    pub fn next_step(&mut self) -> Step {
        if self.sent_stage == Stage::Closed {
            return Step::Done;
        }
        if self.arrived > 0 {
            return Step::Send(Frame::Arrived(std::mem::take(&mut self.arrived)));
        }
        if self.read >= CREDIT_STEP {
            self.peers_credit += self.read;
            return Step::Send(Frame::Credit(std::mem::take(&mut self.read)));
        }
        if !self.unsent.is_empty() {
            return self.next_data();
        }
        if self.sent_stage == self.stage {
            return Step::Wait;
        }
        self.sent_stage = self.stage;
        Step::Send(if self.stage == Stage::Closed { Frame::Close } else { Frame::End })
    }

    fn next_data(&mut self) -> Step {
        let length = self.unsent.len();
        if self.urgent + length <= URGENT_MAX {
            self.urgent += length;
            self.urgent_since_part += length;
            return Step::Send(Frame::Urgent(self.take_unsent(length)));
        }
        if self.parts.len() < PARTS_MAX { Step::Reserve(length) } else { Step::Wait }
    }

    /// The frame for `length` bytes of room. `None` if the bytes were sent as urgent ones meanwhile.
    pub fn take_part(&mut self, room: R, length: usize) -> Option<Frame> {
        let length = length.min(self.unsent.len());
        if length == 0 {
            return None;
        }
        self.parts.push_back((room, std::mem::take(&mut self.urgent_since_part)));
        Some(Frame::Part(self.take_unsent(length)))
    }

    fn take_unsent(&mut self, length: usize) -> Bytes {
        self.unsent.split_to(length).freeze()
    }

    /// Gives the room of the unconfirmed parts back to the other pipes.
    pub fn abandon_parts(&mut self) {
        self.parts.clear();
    }
}
