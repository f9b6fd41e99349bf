//! A stable external merge sort of records by time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use ottla_sql::value::{Datum, Row};

use super::{Body, Place, Record, Stop};

/// The two parts of the key, the four numbers of a [`Place`], and the length and the kind of the body.
type Header = [i64; 8];
const HEADER_BYTES: usize = size_of::<Header>();
const NO_TIMESTAMP: i64 = i64::MIN;
const JSON: i64 = 0;
const ROW: i64 = 1;
const ERROR: i64 = 2;

/// Records with equal keys are ordered by partition and offset.
type Rank = (i64, i64, i64, i64);

pub struct Sorter {
    memory: usize,
    buffer: Vec<u8>,
    index: Vec<(Rank, Range<usize>)>,
    /// The temporary file, and the sorted runs in it.
    spilled: Option<(File, Vec<Range<u64>>)>,
}

impl Sorter {
    pub fn new(memory: usize) -> Sorter {
        Sorter {
            memory,
            buffer: Vec::new(),
            index: Vec::new(),
            spilled: None,
        }
    }

    pub fn push(&mut self, key: (i64, i64), record: &Record) -> Result<(), Stop> {
        let place = record.place;
        let mut encoded = Vec::new();
        let (kind, body) = match &record.body {
            Ok(Body::Json(json)) => (JSON, *json),
            Ok(Body::Row(values)) => {
                encoded.reserve(size_of_val(*values));
                values.iter().for_each(|value| value.encode(&mut encoded));
                (ROW, &encoded[..])
            }
            Err(why) => (ERROR, why.as_bytes()),
        };
        let header: Header = [
            key.0,
            key.1,
            place.partition.into(),
            place.offset,
            place.line as i64,
            place.timestamp.unwrap_or(NO_TIMESTAMP),
            body.len() as i64,
            kind,
        ];
        let start = self.buffer.len();
        for number in header {
            self.buffer.extend_from_slice(&number.to_le_bytes());
        }
        self.buffer.extend_from_slice(body);
        self.index.push((rank(&header), start..self.buffer.len()));
        if self.buffer.len() + size_of_val(&self.index[..]) >= self.memory {
            self.spill().map_err(Stop::temporary)?;
        }
        Ok(())
    }

    /// In memory and in the temporary file.
    pub fn bytes(&self) -> u64 {
        let last_run = self.spilled.as_ref().and_then(|(_, runs)| runs.last());
        last_run.map_or(0, |run| run.end) + self.buffer.len() as u64
    }

    fn spill(&mut self) -> io::Result<()> {
        let (file, runs) = match &mut self.spilled {
            Some(spilled) => spilled,
            none => none.insert((tempfile::tempfile()?, Vec::new())),
        };
        self.index.sort_unstable_by_key(|(rank, _)| *rank);
        let start = file.stream_position()?;
        let mut writer = BufWriter::new(file);
        for (_, range) in self.index.drain(..) {
            writer.write_all(&self.buffer[range])?;
        }
        writer.flush()?;
        runs.push(start..start + self.buffer.len() as u64);
        self.buffer.clear();
        Ok(())
    }

    pub fn drain(mut self, each: &mut dyn FnMut(Record) -> Result<(), Stop>) -> Result<(), Stop> {
        let mut row = Row::new();
        if self.spilled.is_some() {
            self.spill().map_err(Stop::temporary)?;
        }
        let Some((file, runs)) = self.spilled else {
            self.index.sort_unstable_by_key(|(rank, _)| *rank);
            return self.index.into_iter().try_for_each(|(_, range)| {
                let (header, body) = self.buffer[range].split_at(HEADER_BYTES);
                each(record(&parse(header), body, &mut row)?)
            });
        };
        drop((self.buffer, self.index));
        let capacity = (self.memory / runs.len()).clamp(HEADER_BYTES, 1 << 16);
        let reader = |rest| BufReader::with_capacity(capacity, Run { file: &file, rest });
        let mut readers: Vec<_> = runs.into_iter().map(reader).collect();
        let mut heads = BinaryHeap::new();
        for (run, reader) in readers.iter_mut().enumerate() {
            heads.extend(next_header(reader)?.map(|header| Reverse((header, run))));
        }
        let mut body = Vec::new();
        while let Some(Reverse((header, run))) = heads.pop() {
            body.resize(header[6] as usize, 0);
            let reader = &mut readers[run];
            reader.read_exact(&mut body).map_err(Stop::temporary)?;
            each(record(&header, &body, &mut row)?)?;
            heads.extend(next_header(reader)?.map(|header| Reverse((header, run))));
        }
        Ok(())
    }
}

fn rank(header: &Header) -> Rank {
    (header[0], header[1], header[2], header[3])
}

fn parse(bytes: &[u8]) -> Header {
    let (numbers, _) = bytes.as_chunks();
    std::array::from_fn(|index| i64::from_le_bytes(numbers[index]))
}

fn record<'a>(header: &Header, mut bytes: &'a [u8], row: &'a mut Row) -> Result<Record<'a>, Stop> {
    let place = Place {
        partition: header[2] as i32,
        offset: header[3],
        line: header[4] as u64,
        timestamp: Some(header[5]).filter(|time| *time != NO_TIMESTAMP),
    };
    let body = match header[7] {
        JSON => Ok(Body::Json(bytes)),
        ROW => {
            row.clear();
            while !bytes.is_empty() {
                let value = Datum::decode(&mut bytes).map_err(io::Error::other);
                row.push(value.map_err(Stop::temporary)?);
            }
            Ok(Body::Row(row))
        }
        _ => Err(String::from_utf8_lossy(bytes).into_owned()),
    };
    Ok(Record { place, body })
}

fn next_header(reader: &mut impl BufRead) -> Result<Option<Header>, Stop> {
    if reader.fill_buf().map_err(Stop::temporary)?.is_empty() {
        return Ok(None);
    }
    let mut bytes = [0; HEADER_BYTES];
    reader.read_exact(&mut bytes).map_err(Stop::temporary)?;
    Ok(Some(parse(&bytes)))
}

struct Run<'a> {
    file: &'a File,
    rest: Range<u64>,
}

impl Read for Run<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = (buffer.len() as u64).min(self.rest.end - self.rest.start);
        let length = self
            .file
            .read_at(&mut buffer[..most as usize], self.rest.start)?;
        self.rest.start += length as u64;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(record: &Record) -> String {
        let body = match &record.body {
            Ok(Body::Json(json)) => format!("{json:?}"),
            Ok(Body::Row(values)) => format!("{values:?}"),
            Err(why) => why.clone(),
        };
        format!("{:?} {body}", record.place)
    }

    #[test]
    fn the_order_and_the_records_do_not_depend_on_the_memory() {
        let row = [Datum::Integer(-7), Datum::Null, Datum::Boolean(true)];
        let mut records = Vec::new();
        for offset in 0..60_i64 {
            let place = Place {
                partition: i32::from(offset % 7 < 3),
                offset,
                line: offset as u64 + 1,
                timestamp: (offset % 4 > 0).then_some(offset - 2),
            };
            let body = match offset % 3 {
                0 => Ok(Body::Json(b"{}")),
                1 => Ok(Body::Row(&row)),
                _ => Err(format!("record {offset} is bad")),
            };
            records.push(((offset * 7 % 5 - 2, offset % 2), Record { place, body }));
        }
        let mut sorted = Vec::from_iter(&records);
        sorted.sort_by_key(|(key, record)| (*key, record.place.partition));
        let expected = Vec::from_iter(sorted.iter().map(|(_, record)| describe(record)));
        // A run for each record, several records in a run, and no temporary file.
        for memory in [1, 1000, 1 << 20] {
            let (mut sorter, mut found) = (Sorter::new(memory), Vec::new());
            for (key, record) in &records {
                sorter.push(*key, record).unwrap();
            }
            let drained = sorter.drain(&mut |record| {
                found.push(describe(&record));
                Ok(())
            });
            drained.unwrap();
            assert_eq!(found, expected, "{memory}");
        }
    }
}
