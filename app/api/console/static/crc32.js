// CRC32 as S3 wants it. Browsers have digests of their own only over HTTPS.

// steps[n][byte]: what a byte does to the sum when n more bytes follow it. Eight bytes at a time are three times as
// fast as one.
const steps = [new Uint32Array(256).map((_, sum) => {
  for (let bit = 0; bit < 8; bit++) sum = (sum >>> 1) ^ (sum & 1 ? 0xedb88320 : 0);
  return sum;
})];
while (steps.length < 8) steps.push(steps.at(-1).map((sum) => (sum >>> 8) ^ steps[0][sum & 255]));
const [s0, s1, s2, s3, s4, s5, s6, s7] = steps;

/** The checksum of an ArrayBuffer, in base64. */
export function crc32(buffer) {
  const words = new Int32Array(buffer, 0, Math.floor(buffer.byteLength / 8) * 2); // little-endian, as every browser
  let sum = -1;
  for (let at = 0; at < words.length; at += 2) {
    const low = words[at] ^ sum;
    const high = words[at + 1];
    sum = s7[low & 255] ^ s6[(low >>> 8) & 255] ^ s5[(low >>> 16) & 255] ^ s4[low >>> 24]
      ^ s3[high & 255] ^ s2[(high >>> 8) & 255] ^ s1[(high >>> 16) & 255] ^ s0[high >>> 24];
  }
  for (const byte of new Uint8Array(buffer, words.byteLength)) sum = (sum >>> 8) ^ s0[(sum ^ byte) & 255];
  sum = ~sum;
  return btoa(String.fromCharCode((sum >>> 24) & 255, (sum >>> 16) & 255, (sum >>> 8) & 255, sum & 255));
}
