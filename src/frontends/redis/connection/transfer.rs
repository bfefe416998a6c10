//! Sends the dump that `SYNC` has asked for, one piece at a time.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::background::Background;

const PIECE_BYTES: usize = 256 << 10;

pub async fn send_file(background: &mut Background, file: File, length: u64) {
    let file = Arc::new(file);
    let channel = background.channel.clone();
    for offset in (0..length).step_by(PIECE_BYTES) {
        background.until(|pipeline| pipeline.replies.bytes() < PIECE_BYTES).await;
        if background.socket.has_failed() {
            return;
        }
        let file = file.clone();
        let read = move || -> io::Result<Vec<u8>> {
            let mut piece = vec![0; (length - offset).min(PIECE_BYTES as u64) as usize];
            file.read_exact_at(&mut piece, offset).map(|()| piece)
        };
        match background.alongside(channel.node.env.workers().run(read)).await {
            Ok(piece) => background.pipeline.replies.output.push_raw(&piece),
            Err(error) => return background.socket.fail(error),
        }
    }
}
