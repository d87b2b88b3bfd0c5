//! The arguments of a request, as views into the connection's read buffer.
//!
//! The request `SET name Dylan` has three arguments: as in Redis, the command's name is argument 0.
//! A parser does not copy them. It records a [`Span`] for each one, and [`Args`] combines those
//! spans with the buffer. A request that must outlive the buffer, such as one that `MULTI` queues,
//! is copied into [`OwnedArgs`].

use std::ops::Range;

/// The room that [`OwnedArgs`] starts with, so that it need not grow for each short argument.
const TYPICAL_REQUEST_BYTES: usize = 256;

/// The position of one argument, relative to the start of its request.
///
/// The offsets have 32 bits, which is enough for a request of `request_bytes_max` bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    start: u32,
    end: u32,
}

impl Span {
    /// Creates the span `start..end`.
    pub fn new(start: usize, end: usize) -> Self {
        Span { start: start as u32, end: end as u32 }
    }

    /// Returns the part of `bytes` that this span covers.
    pub fn slice(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start as usize..self.end as usize]
    }
}

/// A borrowed list of arguments.
///
/// The parser owns the spans and reuses their memory for the next request, so creating this list
/// allocates nothing.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Creates the list of the arguments that lie at `spans` in `bytes`.
    pub fn new(bytes: &'a [u8], spans: &'a [Span]) -> Self {
        Args { bytes, spans }
    }

    /// Returns the number of arguments.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether there are no arguments.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the argument at `index`, and panics if there is none.
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.spans[index].slice(self.bytes)
    }

    /// Returns the list without its first `count` arguments, and panics if it has fewer.
    #[inline]
    pub fn skip(&self, count: usize) -> Args<'a> {
        Args { bytes: self.bytes, spans: &self.spans[count..] }
    }

    /// Iterates over the arguments two at a time, such as the keys and values of `MSET`. If their
    /// number is odd, the last one is left out.
    pub fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a> {
        let bytes = self.bytes;
        let (pairs, _odd_one) = self.spans.as_chunks();
        pairs.iter().map(move |[first, second]| (first.slice(bytes), second.slice(bytes)))
    }

    /// Iterates over the arguments.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let bytes = self.bytes;
        self.spans.iter().map(move |span| span.slice(bytes))
    }
}

/// A list of arguments that owns its bytes. It may hold the arguments of several requests.
#[derive(Debug, Default)]
pub struct OwnedArgs {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    /// Appends a copy of an argument.
    pub fn push(&mut self, arg: &[u8]) {
        if self.is_empty() {
            self.bytes.reserve(TYPICAL_REQUEST_BYTES);
        }

        let start = self.bytes.len();
        self.bytes.extend_from_slice(arg);
        self.spans.push(Span::new(start, self.bytes.len()));
    }

    /// Returns the number of arguments.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether there are no arguments.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Borrows the arguments with these indexes.
    pub fn range(&self, indexes: Range<usize>) -> Args<'_> {
        Args::new(&self.bytes, &self.spans[indexes])
    }

    /// Borrows all arguments.
    pub fn as_args(&self) -> Args<'_> {
        self.range(0..self.len())
    }
}

impl<'a> FromIterator<&'a [u8]> for OwnedArgs {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(args: I) -> Self {
        let mut owned = OwnedArgs::default();
        for arg in args {
            owned.push(arg);
        }
        owned
    }
}
