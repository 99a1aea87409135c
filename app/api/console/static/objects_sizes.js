// Sizes as the pages write them (formats.py).

const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** 3.1 GiB */
export function size(bytes) {
  let unit = 0;
  while (bytes >= 1000 && unit < units.length - 1) {
    bytes /= 1024;
    unit++;
  }
  return `${bytes.toFixed(unit && bytes < 100 ? 1 : 0)} ${units[unit]}`;
}
