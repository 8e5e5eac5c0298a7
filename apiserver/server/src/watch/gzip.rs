//! gzip for a watch that begins with a list (KEP-3157).
//!
//! The response is one gzip member, in which each chunk is a run of complete deflate blocks that refers to no earlier chunk. So
//! an idle watch holds no compressor, and a client can decode all that it has received. Small chunks, which are single events,
//! are stored as they are: setting up a compressor for each event and each watcher would cost more than it saves.

use crate::http::{Body, Reply, fallible_body};
use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};
use futures::{StreamExt as _, stream};
use http::HeaderValue;
use http::header::{CONTENT_ENCODING, VARY};
use http_body_util::BodyExt as _;
use std::io;

/// Deflate, no flags, no time, an unknown system (RFC 1952).
const HEADER: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty stored block (RFC 1951). Go's decoder hands out its data only at one.
const SYNC_BLOCK: &[u8] = &[0, 0, 0, 0xff, 0xff];
const FINAL_BLOCK: &[u8] = &[1, 0, 0, 0xff, 0xff];
/// Smallest chunk that is compressed, in bytes.
const COMPRESSED_BYTES_MIN: usize = 16 * 1024;

/// The watch with its body in gzip.
pub fn compressed(mut watch: Reply) -> Reply {
    watch.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    watch.headers_mut().insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    watch.map(member)
}

fn member(body: Body) -> Body {
    let blocks = stream::unfold(Some((body.into_data_stream(), Crc::new())), |state| async move {
        let (mut chunks, mut checksum) = state?;
        match chunks.next().await {
            Some(Ok(chunk)) => {
                checksum.update(&chunk);
                let blocks = deflated(&chunk).unwrap_or_else(|| stored(&chunk));
                Some((Ok(Bytes::from(blocks)), Some((chunks, checksum))))
            }
            Some(Err(error)) => Some((Err(io::Error::other(error)), None)),
            None => Some((Ok(trailer(&checksum)), None)),
        }
    });
    fallible_body(stream::iter([Ok(Bytes::from_static(HEADER))]).chain(blocks))
}

/// `None` if the chunk is small, or would not shrink.
fn deflated(chunk: &[u8]) -> Option<Vec<u8>> {
    if chunk.len() < COMPRESSED_BYTES_MIN {
        return None;
    }

    let mut blocks = Vec::with_capacity(chunk.len());
    let mut compressor = Compress::new(Compression::fast(), false);
    compressor.compress_vec(chunk, &mut blocks, FlushCompress::Sync).ok()?;

    // The flush is complete only if it left room.
    let is_complete = compressor.total_in() == chunk.len() as u64 && blocks.len() < chunk.len();
    is_complete.then_some(blocks)
}

fn stored(chunk: &[u8]) -> Vec<u8> {
    let mut blocks = Vec::with_capacity(chunk.len() + 2 * SYNC_BLOCK.len());
    for data in chunk.chunks(usize::from(u16::MAX)) {
        let length = data.len() as u16;
        blocks.push(0);
        blocks.extend(length.to_le_bytes());
        blocks.extend((!length).to_le_bytes());
        blocks.extend_from_slice(data);
    }
    blocks.extend_from_slice(SYNC_BLOCK);
    blocks
}

fn trailer(checksum: &Crc) -> Bytes {
    let mut bytes = FINAL_BLOCK.to_vec();
    bytes.extend(checksum.sum().to_le_bytes());
    bytes.extend(checksum.amount().to_le_bytes());
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::stream_body;
    use flate2::write::GzDecoder;
    use std::io::Write as _;

    #[tokio::test]
    async fn each_chunk_can_be_decoded_on_arrival_and_all_are_one_member() {
        let list = Bytes::from("an object\n".repeat(10_000));
        let noise: Bytes = (0..100_000).map(|_| rand::random::<u8>()).collect();
        let chunks = [list.clone(), Bytes::from("an event\n"), noise, list];
        let mut sent = member(stream_body(stream::iter(chunks.clone()))).into_data_stream();
        let mut decoder = GzDecoder::new(Vec::new());
        decoder.write_all(&sent.next().await.unwrap().unwrap()).unwrap();

        let mut sizes = Vec::new();
        for chunk in chunks {
            let blocks = sent.next().await.unwrap().unwrap();
            assert!(blocks.ends_with(&SYNC_BLOCK[1..]));
            sizes.push(blocks.len());

            decoder.write_all(&blocks).unwrap();
            decoder.flush().unwrap();
            assert!(std::mem::take(decoder.get_mut()) == chunk.to_vec());
        }

        decoder.write_all(&sent.next().await.unwrap().unwrap()).unwrap();
        assert!(decoder.finish().unwrap().is_empty() && sent.next().await.is_none());
        assert!(sizes[0] < 10_000, "{sizes:?}");
    }
}
