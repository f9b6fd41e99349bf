// client.js URL...: calls the HTTP sources that tests/tests/ingest/sdks.rs has created, at each of these listeners.
'use strict'

const assert = require('node:assert/strict')
const { once } = require('node:events')
const http2 = require('node:http2')
const { Kinesis } = require('@aws-sdk/client-kinesis')

const MIB = 1 << 20

/** With the SDK's defaults, which include HTTP/2. */
function kinesis(url, secretAccessKey = 'a/secret+key') {
  return new Kinesis({ endpoint: `${url}/ingest/events`, region: 'eu-west-1', credentials: { accessKeyId: 'AKIDTEST', secretAccessKey } })
}

async function sdk(url) {
  const record = (data) => ({ StreamName: 'events', PartitionKey: 'k', Data: Buffer.from(data) })
  const client = kinesis(url)
  assert.equal((await client.putRecord(record('one'))).ShardId, 'shardId-000000000000')
  const batch = await client.putRecords({ StreamName: 'events', Records: [record('two'), record('x'.repeat(MIB - 1))] })
  assert.equal(batch.FailedRecordCount, 0)
  const isPermanent = (name) => (error) => error.name === name && error.$metadata.attempts === 1
  await assert.rejects(client.putRecord(record('x'.repeat(MIB))), isPermanent('InvalidArgumentException'))
  await assert.rejects(kinesis(url, 'wrong').putRecord(record('no')), isPermanent('InvalidSignatureException'))
}

async function post(session, connector, headers, body) {
  const stream = session.request({ ':method': 'POST', ':path': `/ingest/${connector}`, ...headers })
  stream.end(body)
  const [response] = await once(stream, 'response')
  return [response[':status'], Buffer.concat(await stream.toArray()).toString('latin1')]
}

async function session(url) {
  const session = http2.connect(url)
  await once(session, 'remoteSettings')
  const cbor = { 'x-amz-target': 'Firehose_20150804.PutRecord', 'content-type': 'application/x-amz-cbor-1.1' }
  const request = Buffer.from('\xa2\x72DeliveryStreamName\x64open\x66Record\xa1\x64Data\x41x', 'latin1')
  // More than the listener takes at once.
  for (const [status, body] of await Promise.all(Array.from({ length: 50 }, () => post(session, 'open', cbor, request)))) {
    assert.equal(status, 200)
    assert.match(body, /^\xa2\x68RecordId.0-\d+\x69Encrypted\xf4$/)
  }
  assert.match((await post(session, 'open', cbor, '{}'))[1], /^\xa2\x66__type\x78.InvalidArgumentException/s)
  // A failed login ends the connection, after its response.
  const closed = once(session, 'close')
  assert.equal((await post(session, 'events', { authorization: 'Bearer wrong' }, '{}'))[0], 401)
  await closed
}

async function main() {
  for (const url of process.argv.slice(2)) {
    await sdk(url)
    await session(url)
  }
}

main()
