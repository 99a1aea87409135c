// Uploads: files are sent by a few requests at a time, large ones in parts. S3 keeps the parts, and this browser
// remembers which upload they belong to, so that an upload goes on after a reload.

import { ROOT, Refused, proof, request, texts } from "./api.js";
import { crc32 } from "./crc32.js";
import * as memory from "./upload_memory.js";

const PART = 8 * 2 ** 20;
const PARTS_MAX = 10_000;
const AT_ONCE = 4;
const ATTEMPTS = 8;

/**
 * The uploads of a page. `changed()` is called when there is something new to show.
 * An upload has: bucket, key, file, size, sent (bytes), state (waiting, active, done, failed, cancelled), error.
 */
export class Uploads {
  constructor(changed) {
    this.changed = changed;
    this.all = [];
    this.next = 0; // before it, all have begun
    this.#begin();
  }

  add(uploads) {
    for (const { bucket, key, file, handle } of uploads) {
      this.all.push({ bucket, key, file, handle, size: file.size, state: "waiting", sent: 0, error: "" });
    }
    this.#start();
  }

  get paused() {
    return this.run.signal.aborted;
  }

  get unfinished() {
    return this.all.some((each) => each.state === "waiting" || each.state === "active");
  }

  /** Numbers for the whole: files and bytes. */
  sum() {
    const sum = { files: 0, done: 0, failed: 0, bytes: 0, sent: 0 };
    for (const each of this.all) {
      if (each.state === "cancelled") continue;
      sum.files++;
      sum.bytes += each.size;
      sum.sent += Math.min(each.sent, each.size);
      if (each.state === "done") sum.done++;
      if (each.state === "failed") sum.failed++;
    }
    return sum;
  }

  pause() {
    this.run.stop.abort();
    this.changed();
  }

  /** Go on after a pause, and try again what failed. */
  resume() {
    if (this.paused) this.#begin();
    for (const each of this.all) {
      if (each.state === "failed" || each.state === "active") each.state = "waiting";
    }
    this.next = 0;
    this.#start();
  }

  /** Give up everything that is not done, and delete the parts that were sent. */
  async cancel() {
    this.pause();
    const open = this.all.filter((each) => each.state !== "done");
    for (const each of open) each.state = "cancelled";
    this.#begin();
    this.changed();
    await Promise.allSettled(open.filter((each) => each.id).map(discard));
  }

  /** A run lasts until a pause. What is under way in an earlier one changes nothing any more. */
  #begin() {
    const stop = new AbortController();
    this.run = { stop, signal: stop.signal, workers: 0, free: AT_ONCE, queue: [] };
  }

  #start() {
    const { run } = this;
    while (!run.signal.aborted && run.workers < AT_ONCE && run.workers < this.all.length - this.next) this.#work(run);
    this.changed();
  }

  async #work(run) {
    run.workers++;
    while (!run.signal.aborted && this.next < this.all.length) {
      const upload = this.all[this.next++];
      if (upload.state !== "waiting") continue;
      upload.state = "active";
      this.changed();
      try {
        await (upload.size > PART ? this.#sendParts(run, upload) : this.#sendWhole(run, upload));
        upload.state = "done";
        upload.sent = upload.size;
      } catch (error) {
        if (!run.signal.aborted) {
          upload.state = "failed";
          upload.error = error.message;
        }
      }
    }
    run.workers--;
    this.changed();
  }

  async #sendWhole(run, upload) {
    const query = new URLSearchParams({ key: upload.key, type: upload.file.type });
    await this.#send(run, `${upload.bucket}/upload?${query}`, upload.file, (sent) => { upload.sent = sent; });
  }

  async #sendParts(run, upload) {
    const there = await findParts(upload);
    const size = Math.max(PART, Math.ceil(upload.size / PARTS_MAX / PART) * PART);
    const numbers = [];
    const sent = new Map();
    for (let number = 1; (number - 1) * size < upload.size; number++) {
      const length = Math.min(size, upload.size - (number - 1) * size);
      if (there[number] === length) sent.set(number, length);
      else numbers.push(number);
    }
    const tell = () => { upload.sent = [...sent.values()].reduce((sum, count) => sum + count, 0); };
    tell();
    const sendSome = async () => {
      while (numbers.length) {
        const number = numbers.shift();
        const piece = upload.file.slice((number - 1) * size, number * size);
        const query = new URLSearchParams({ key: upload.key, id: upload.id, number });
        try {
          const part = await this.#send(run, `${upload.bucket}/upload/part?${query}`, piece, (count) => { sent.set(number, count); tell(); });
          upload.parts.set(number, part);
        } catch (error) {
          numbers.length = 0; // the others stop too
          throw error;
        }
      }
    };
    await Promise.all(Array.from({ length: AT_ONCE }, sendSome));
    const parts = upload.parts.size === sent.size ? [...upload.parts.values()] : undefined; // else the server lists them
    await request("POST", `/buckets/${upload.bucket}/upload/complete`, { key: upload.key, id: upload.id, size: upload.size, parts });
    await memory.forget(upload);
  }

  /** One request when it is its turn, sent again when the connection or the server fails. */
  async #send(run, path, piece, onProgress) {
    if (!run.free) await new Promise((resolve) => { run.queue.push(resolve); });
    else run.free--;
    try {
      const sum = crc32(await piece.arrayBuffer());
      const headers = { ...proof(), "x-crc32": sum, "content-type": "application/octet-stream" };
      for (let attempt = 1; ; attempt++) {
        run.signal.throwIfAborted();
        try {
          const answer = await post(`${ROOT}/buckets/${path}`, piece, headers, run.signal, (count) => { onProgress(count); this.changed(); });
          onProgress(piece.size);
          return answer;
        } catch (error) {
          onProgress(0);
          const lasting = error.status >= 400 && error.status < 500 && error.status !== 429 && error.status !== 408;
          if (lasting || attempt === ATTEMPTS) throw error;
          await pass(500 * 2 ** attempt, run.signal);
        }
      }
    } finally {
      if (run.queue.length) run.queue.shift()();
      else run.free++;
    }
  }
}

function post(path, piece, headers, signal, onProgress) {
  return new Promise((resolve, reject) => {
    const asked = new XMLHttpRequest(); // fetch does not tell how much it has sent
    const stop = () => asked.abort();
    signal.addEventListener("abort", stop);
    asked.open("POST", path);
    asked.responseType = "json";
    for (const [name, value] of Object.entries(headers)) asked.setRequestHeader(name, value);
    asked.upload.onprogress = (event) => onProgress(event.loaded);
    asked.onloadend = () => {
      signal.removeEventListener("abort", stop);
      if (asked.status === 200) resolve(asked.response);
      else reject(refusal(asked));
    };
    asked.send(piece); // the browser reads the file again, without a copy in this page
  });
}

function pass(milliseconds, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, milliseconds);
    signal.addEventListener("abort", () => { clearTimeout(timer); resolve(); }, { once: true });
  });
}

/** The parts of an upload that are at the server. Begins one if there is none for this file. */
async function findParts(upload) {
  const known = await memory.find(upload);
  if (known && memory.isOf(known, upload.file)) {
    if (upload.id !== known.id) upload.parts = new Map();
    upload.id = known.id;
    try {
      return await request("GET", `/buckets/${upload.bucket}/upload/parts?${new URLSearchParams({ key: upload.key, id: known.id })}`);
    } catch (error) {
      // Without permission to list them, the parts that this page did not send are sent again.
      if (error.status === 403) return Object.fromEntries(upload.parts.values());
      if (error.status !== 404) throw error; // somebody discarded it
    }
  }
  const begun = await request("POST", `/buckets/${upload.bucket}/upload/begin`, { key: upload.key, type: upload.file.type });
  upload.id = begun.id;
  upload.parts = new Map(); // number -> [number, bytes, ETag, CRC32]
  await memory.keep(upload);
  return {};
}

/** Delete the parts of an upload. */
export async function discard({ bucket, key, id }) {
  await memory.forget({ bucket, key });
  await request("POST", `/buckets/${bucket}/upload/abort`, { key, id });
}

function refusal(asked) {
  if (!asked.status) return new Refused(0, "Unreachable", texts.unreachable);
  const parsed = asked.response;
  if (parsed?.error) return new Refused(asked.status, parsed.error, parsed.message);
  const text = asked.status === 413 ? texts.proxy_limit : texts.proxy_error; // not a response of the console
  return new Refused(asked.status, "ProxyError", text.replace("{status}", asked.status));
}
