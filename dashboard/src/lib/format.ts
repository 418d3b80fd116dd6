/** Shown for a value that the node does not know. */
export const UNKNOWN = "–";

/** Rounds to three significant digits, but keeps all digits of the integer part. */
export function number(value: number | null | undefined): string {
  if (value == null) return UNKNOWN;
  const maximumFractionDigits = value >= 100 ? 0 : value >= 10 ? 1 : 2;
  return value.toLocaleString("en-US", { maximumFractionDigits });
}

export function bytes(value: number | null | undefined): string {
  if (value == null) return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const exponent = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${number(value / 1024 ** exponent)} ${units[exponent]}`;
}

export function latency(seconds: number): string {
  if (seconds === 0) return "0";
  if (seconds < 1e-3) return `${number(seconds * 1e6)} µs`;
  return seconds < 1 ? `${number(seconds * 1e3)} ms` : `${number(seconds)} s`;
}

/** The two largest units, such as `3h 20m`. */
export function duration(seconds: number | undefined): string {
  if (seconds === undefined) return UNKNOWN;
  const whole = Math.round(seconds);
  const amounts = [whole / 86400, (whole / 3600) % 24, (whole / 60) % 60, whole % 60].map(Math.floor);
  const first = amounts.findIndex((amount) => amount > 0);
  if (first < 0) return "0s";
  const parts = amounts.map((amount, index) => (amount ? `${amount}${"dhms"[index]}` : ""));
  return parts
    .slice(first, first + 2)
    .join(" ")
    .trim();
}

export function count(amount: number, noun: string): string {
  return `${number(amount)} ${noun}${amount === 1 ? "" : "s"}`;
}

/** Turns `ByteBalance` into `Byte balance`. */
export function words(identifier: string): string {
  return identifier.replace(/(?<=[a-z])[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
}

function formatter(options: Intl.DateTimeFormatOptions) {
  const format = new Intl.DateTimeFormat("en-GB", options);
  return (time: string | number | Date) => format.format(new Date(time));
}

export const clock = formatter({ hour: "2-digit", minute: "2-digit" });
export const clockWithSeconds = formatter({ timeStyle: "medium" });
export const dateTime = formatter({
  weekday: "short",
  day: "numeric",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
});
export const longDate = formatter({ weekday: "long", day: "numeric", month: "long" });
export const monthAndYear = formatter({ month: "long", year: "numeric" });
