//! Objects that another connector has uploaded beyond its last commit.

use object_store::path::Path;
use ottla_connect::sink::is_permanent;
use parquet::data_type::Int64Type;
use parquet::file::writer::SerializedFileWriter;

use super::*;
use crate::connector::format::Compression;

fn schema() -> String {
    let at = json!({"type": "long", "logicalType": "timestamp-micros"});
    let list = json!({"type": "array", "items": "long"});
    let fields = json!([{"name": "n", "type": "long"}, {"name": "at", "type": at}, {"name": "list", "type": list}]);
    avro("Row", fields).to_string()
}

fn json_file(numbers: &[i64]) -> Vec<u8> {
    let lines = numbers
        .iter()
        .map(|n| format!(r#"{{"list":[7],"at":1000,"n":{n}}}"#));
    Vec::from_iter(lines).join("\n").into()
}

fn gzip_file(numbers: &[i64]) -> Vec<u8> {
    Compression::Gzip(Some(0))
        .compress(vec![json_file(numbers)])
        .unwrap()
        .concat()
}

/// With a block for each record.
fn avro_file(numbers: &[i64]) -> Vec<u8> {
    let (schema, marker) = (schema(), [9_u8; 16]);
    let mut file = b"Obj\x01\x02\x16avro.schema".to_vec();
    prost::encoding::encode_varint(schema.len() as u64 * 2, &mut file);
    file.extend(schema.bytes().chain([0]).chain(marker));
    for n in numbers {
        file.extend(
            [2, 12, *n as u8 * 2, 0xd0, 0x0f, 2, 14, 0]
                .into_iter()
                .chain(marker),
        );
    }
    file
}

/// With milliseconds and the two-level lists of Java's writer.
fn parquet_file(numbers: &[i64]) -> Vec<u8> {
    let schema = "message Row { required int64 n; required int64 at (TIMESTAMP(MILLIS,true)); \
                  required group list (LIST) { repeated int64 array; } }";
    let schema = parquet::schema::parser::parse_message_type(schema).unwrap();
    let mut file = SerializedFileWriter::new(Vec::new(), schema.into(), Arc::default()).unwrap();
    for n in numbers {
        let mut group = file.next_row_group().unwrap();
        for value in [*n, 1, 7] {
            let mut column = group.next_column().unwrap().unwrap();
            column
                .typed::<Int64Type>()
                .write_batch(&[value], Some(&[1]), Some(&[0]))
                .unwrap();
            column.close().unwrap();
        }
        group.close().unwrap();
    }
    file.into_inner().unwrap()
}

/// Delivers the numbers 1 and 2 to a bucket that has this file. Returns the outcome and the number of objects.
async fn deliver(keys: &str, name: &str, file: Vec<u8>) -> (Result<(), ConnectError>, usize) {
    let (bucket, path) = (Arc::<InMemory>::default(), Path::parse(name).unwrap());
    bucket.put(&path, file.clone().into()).await.unwrap();
    let keys = format!("{keys} errors.tolerance=all");
    let mut task = open(
        &keys,
        &bucket,
        Plan::default().encode(0),
        Surroundings::of_test(),
    );
    let payloads = [
        (1, &b"\x02\xd0\x0f\x02\x0e\0"[..]),
        (1, &b"\x04\xd0\x0f\x02\x0e\0"[..]),
    ];
    task.put(records(Format::Avro, &[schema()], &payloads), 0)
        .unwrap();
    let outcome = loop {
        match task.flush(0, None) {
            Ok(report) => assert!(report.bad.is_empty()),
            Err(SinkError::Fatal(error) | SinkError::Retriable(error)) => break Err(error),
        }
        if task
            .pre_commit(0)
            .unwrap()
            .iter()
            .any(|(_, commit)| commit.offset == 2)
        {
            break Ok(());
        }
        task.committed(0).unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    assert_eq!(
        bucket.get(&path).await.unwrap().bytes().await.unwrap(),
        file
    );
    (
        outcome,
        bucket
            .list(None)
            .try_collect::<Vec<_>>()
            .await
            .unwrap()
            .len(),
    )
}

#[tokio::test]
async fn a_foreign_object_counts_only_if_it_has_the_same_records() {
    type Writer = fn(&[i64]) -> Vec<u8>;
    let formats: [(&str, &str, Writer); 4] = [
        ("JsonFormat", "json", json_file),
        ("JsonFormat s3.compression.type=gzip", "json.gz", gzip_file),
        ("AvroFormat", "avro", avro_file),
        ("ParquetFormat", "snappy.parquet", parquet_file),
    ];
    for (format, extension, write) in formats {
        let keys = format!("format.class={format}");
        let name = format!("topics/t/partition=0/t+0+0000000000.{extension}");
        let same = write(&[1, 2]);
        assert_eq!(
            deliver(&keys, &name, same.clone()).await,
            (Ok(()), 1),
            "{format}"
        );
        let truncated = (0..same.len()).step_by(23).map(|end| same[..end].to_vec());
        let others = [
            write(&[1]),
            write(&[2, 1]),
            write(&[1, 2, 3]),
            vec![0; 2 << 20],
        ];
        for file in truncated.chain(others) {
            let error = deliver(&keys, &name, file).await.0.unwrap_err();
            assert!(error.message.contains("from offset 0 on"), "{error}");
            assert!(!is_permanent(&error), "the object may be removed");
        }
    }
}

#[tokio::test]
async fn the_rest_of_a_segment_is_written_only_after_its_foreign_objects_match() {
    let keys = "format.class=JsonFormat partitioner.class=FieldPartitioner partition.field.name=n";
    let name = "topics/t/n=2/t+0+0000000001.json";
    assert_eq!(deliver(keys, name, json_file(&[2])).await, (Ok(()), 2));
    let (outcome, objects) = deliver(keys, name, json_file(&[2, 2])).await;
    assert_eq!((outcome.is_err(), objects), (true, 1));
}
