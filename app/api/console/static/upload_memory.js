// Which uploads in parts this browser has begun, in its own database.

const STORE = "uploads";

function open() {
  return new Promise((resolve, reject) => {
    const asked = indexedDB.open("zapfs", 1);
    asked.onupgradeneeded = () => asked.result.createObjectStore(STORE, { keyPath: ["bucket", "key"] });
    asked.onsuccess = () => resolve(asked.result);
    asked.onerror = () => reject(asked.error);
  });
}

/** Runs `act(store)`. A browser without a database, as in some private windows, remembers nothing. */
async function use(mode, act) {
  try {
    const database = await open();
    return await new Promise((resolve, reject) => {
      const change = database.transaction(STORE, mode);
      const asked = act(change.objectStore(STORE));
      change.oncomplete = () => resolve(asked.result);
      change.onerror = change.onabort = () => reject(change.error);
    }).finally(() => database.close());
  } catch {
    return undefined;
  }
}

export const find = ({ bucket, key }) => use("readonly", (store) => store.get([bucket, key]));
export const forget = ({ bucket, key }) => use("readwrite", (store) => store.delete([bucket, key]));

/** `handle`: lets the browser open the file again, where it gives one. */
export const keep = ({ bucket, key, id, file, handle }) => use("readwrite", (store) => store.put({
  bucket, key, id, name: file.name, size: file.size, modified: file.lastModified, handle,
}));

/** All of a bucket. */
export async function list(bucket) {
  return ((await use("readonly", (store) => store.getAll())) ?? []).filter((each) => each.bucket === bucket);
}

/** Whether an upload was begun with this file, as it is now. */
export function isOf(known, file) {
  return known.size === file.size && known.modified === file.lastModified && known.name === file.name;
}
