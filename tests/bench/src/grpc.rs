//! Enough of HTTP/2 and gRPC to call one method of etcd, one request at a time, as `client` calls Meridian.
//!
//! Requests are far smaller than a flow control window, which the server renews as it reads them.

use crate::client::Connection;
use anyhow::{Result, bail, ensure};
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// How many bytes of responses a connection accepts.
const WINDOW_BYTES: u32 = 1 << 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// `POST` and `http` in the static table of HPACK.
const METHOD_AND_SCHEME: [u8; 2] = [0x83, 0x86];
/// The four headers that the first request has added to the dynamic table.
const INDEXED_HEADERS: [u8; 4] = [0xc1, 0xc0, 0xbf, 0xbe];

pub struct Channel {
    stream: BufReader<TcpStream>,
    /// The encoded headers of the next request.
    headers: Vec<u8>,
    next_stream_id: u32,
}

/// A field of a protocol buffer, or a string of HPACK, of fewer than 127 bytes.
pub fn field(tag: u8, bytes: &[u8]) -> Vec<u8> {
    [&[tag][..], &with_length(bytes)[..]].concat()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    assert!(bytes.len() < 127, "the length has one byte");
    [&[bytes.len() as u8][..], bytes].concat()
}

fn frame(kind: u8, flags: u8, stream_id: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream_id.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

impl Channel {
    /// `method` belongs to the service `KV`.
    pub fn connect(address: SocketAddr, method: &str) -> Result<Channel> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(PREFACE)?;
        stream.write_all(&frame(SETTINGS, 0, 0, &[]))?;
        stream.write_all(&frame(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes()))?;
        // The tags name `:path`, `:authority`, `content-type` and a new name, and add each to the dynamic table.
        let headers = [
            METHOD_AND_SCHEME.to_vec(),
            field(0x44, format!("/etcdserverpb.KV/{method}").as_bytes()),
            field(0x41, b"localhost"),
            field(0x5f, b"application/grpc"),
            field(0x40, b"te"),
            with_length(b"trailers"),
        ];
        Ok(Channel { stream: BufReader::new(stream), headers: headers.concat(), next_stream_id: 1 })
    }

    fn read_response(&mut self, stream_id: u32) -> Result<()> {
        let mut has_message = false;
        loop {
            let mut head = [0u8; 9];
            self.stream.read_exact(&mut head)?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0u8; length as usize];
            self.stream.read_exact(&mut payload)?;
            let flags = head[4];
            let is_own = head[5..] == stream_id.to_be_bytes();
            match head[3] {
                DATA if is_own => has_message = true,
                HEADERS if is_own && flags & END_STREAM != 0 => {
                    ensure!(has_message, "etcd has refused a request");
                    return Ok(());
                }
                SETTINGS if flags & ACK == 0 => self.acknowledge(SETTINGS, &[])?,
                PING if flags & ACK == 0 => self.acknowledge(PING, &payload)?,
                RST_STREAM if is_own => bail!("etcd has reset a stream"),
                GOAWAY => bail!("etcd has closed the connection"),
                _ => {}
            }
        }
    }

    fn acknowledge(&mut self, kind: u8, payload: &[u8]) -> Result<()> {
        Ok(self.stream.get_mut().write_all(&frame(kind, ACK, 0, payload))?)
    }
}

impl Connection for Channel {
    /// Fails unless the response has a message, which an error lacks.
    fn send(&mut self, message: &[u8]) -> Result<()> {
        let stream_id = self.next_stream_id;
        self.next_stream_id += 2;
        let mut body = vec![0];
        body.extend((message.len() as u32).to_be_bytes());
        body.extend_from_slice(message);
        let mut request = frame(HEADERS, END_HEADERS, stream_id, &self.headers);
        request.extend(frame(DATA, END_STREAM, stream_id, &body));
        self.stream.get_mut().write_all(&request)?;
        self.headers = [&METHOD_AND_SCHEME[..], &INDEXED_HEADERS[..]].concat();
        self.read_response(stream_id)
    }
}
