// Makes calls with MinIO's JavaScript SDK, and prints one outcome per line. Arguments: port, access key, secret key.
import { Client, CopyDestinationOptions, CopySourceOptions } from "minio";
import { Agent } from "node:http";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";

const [port, accessKey, secretKey] = process.argv.slice(2);
const transportAgent = new Agent({ keepAlive: false }); // MinIO closes a connection after a refused upload
const c = new Client({ endPoint: "127.0.0.1", port: +port, useSSL: false, accessKey, secretKey, partSize: 5 << 20, transportAgent });
const b = "javascript", locked = "javascript-locked";
const read = async (key, options, bucket = b) => text(await c.getObject(bucket, key, options));
const names = async (prefix, deep) => (await c.listObjectsV2(b, prefix, deep).toArray()).map((o) => o.name ?? o.prefix);
const from = (Object) => new CopySourceOptions({ Bucket: b, Object });
const to = (Object) => new CopyDestinationOptions({ Bucket: b, Object });
const large = Buffer.alloc(6 << 20, "x");
let version;

const calls = {
  "make bucket": async () => (await c.makeBucket(b), c.bucketExists(b)),
  "make bucket again": () => c.makeBucket(b),
  "put odd keys": async () => {
    for (const key of ["p+q", "p q", "z/ü&%.txt", "z/2"]) await c.putObject(b, key, key);
    return names("", true);
  },
  "list folders": () => names("", false),
  metadata: async () => {
    await c.putObject(b, "m", "hello", 5, { "Content-Type": "text/plain", colour: "red" });
    const stat = await c.statObject(b, "m");
    return [stat.size, stat.etag, stat.metaData["content-type"], stat.metaData.colour];
  },
  range: async () => text(await c.getPartialObject(b, "m", 1, 3)),
  "missing key": () => read("none"),
  "read the stated version": async () => read("m", { versionId: (await c.statObject(b, "m")).versionId }),
  "copy a key with a plus": async () => (await c.copyObject(from("p+q"), to("copy")), read("copy")),
  multipart: async () => (await c.putObject(b, "large", Readable.from([large]))).etag,
  compose: async () => (await c.composeObject(to("both"), [from("large"), from("p+q")]), text(await c.getPartialObject(b, "both", large.length))),
  "if-match any": async () => (await c.putObject(b, "m", "hello", 5, { "If-Match": "*" })).etag,
  "if-none-match other": async () => (await c.putObject(b, "m", "hello", 5, { "If-None-Match": '"abc"' })).etag,
  "if-none-match any": () => c.putObject(b, "m", "hello", 5, { "If-None-Match": "*" }),
  "object tags": async () => (await c.setObjectTagging(b, "m", { a: "b" }), c.getObjectTagging(b, "m")),
  "remove object tags": async () => (await c.removeObjectTagging(b, "m"), c.getObjectTagging(b, "m")),
  "bucket tags": async () => (await c.setBucketTagging(b, { a: "b" }), c.getBucketTagging(b)),
  "remove bucket tags": async () => (await c.removeBucketTagging(b), c.getBucketTagging(b)),
  lifecycle: async () => {
    await c.setBucketLifecycle(b, { Rule: [{ ID: "a", Status: "Enabled", Expiration: { Days: 9 } }] });
    await c.setBucketLifecycle(b, await c.getBucketLifecycle(b));
    return (await c.getBucketLifecycle(b)).Rule.Expiration;
  },
  "remove lifecycle": async () => (await c.removeBucketLifecycle(b), c.getBucketLifecycle(b)),
  "remove encryption": () => c.removeBucketEncryption(b),
  "remove notifications": () => c.removeAllBucketNotification(b).then(() => true),
  policy: async () => {
    const statement = { Effect: "Allow", Principal: { AWS: ["*"] }, Action: ["s3:GetObject"], Resource: [`arn:aws:s3:::${b}/*`] };
    await c.setBucketPolicy(b, JSON.stringify({ Version: "2012-10-17", Statement: [statement] }));
    return (await fetch(`http://127.0.0.1:${port}/${b}/m`)).text();
  },
  "remove policy": async () => (await c.setBucketPolicy(b, ""), c.getBucketPolicy(b)),
  "presigned put": async () => (await fetch(await c.presignedPutObject(b, "up"), { method: "PUT", body: "up", headers: { "x-amz-acl": "public-read" } })).status,
  "presigned get": async () => (await fetch(await c.presignedGetObject(b, "p+q"))).text(),
  form: async () => {
    const policy = c.newPostPolicy(), body = new FormData();
    policy.setBucket(b), policy.setKey("form"), policy.setExpires(new Date(Date.now() + 600e3));
    const { postURL, formData } = await c.presignedPostPolicy(policy);
    for (const [name, value] of Object.entries({ ...formData, file: new Blob(["form"]) })) body.append(name, value);
    return (await fetch(postURL, { method: "POST", body })).status;
  },
  "locked bucket": async () => (await c.makeBucket(locked, "us-east-1", { ObjectLocking: true }), c.getBucketVersioning(locked)),
  versions: async () => {
    version = (await c.putObject(locked, "k", "one")).versionId;
    await c.removeObject(locked, "k");
    return read("k", { versionId: version }, locked);
  },
  retention: async () => {
    await c.putObjectRetention(locked, "k", { mode: "GOVERNANCE", retainUntilDate: "2099-01-01T00:00:00.000Z", versionId: version });
    return (await c.getObjectRetention(locked, "k", { versionId: version })).mode;
  },
  "remove a retained version": () => c.removeObject(locked, "k", { versionId: version }),
  "bypass governance": () => c.removeObject(locked, "k", { versionId: version, governanceBypass: true }),
  "remove a bucket with objects": () => c.removeBucket(b),
  "remove listed objects": async () => [await c.removeObjects(b, await c.listObjectsV2(b, "", true).toArray()), await names("", true)],
  "remove bucket": async () => (await c.removeBucket(b), c.bucketExists(b)),
};
for (const [name, call] of Object.entries(calls)) {
  console.log(`${name}\t${await call().then(JSON.stringify, (error) => `error ${error.code ?? error}`)}`);
}
