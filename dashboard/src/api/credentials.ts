// The token is kept per tab and sent as a header. Without a cookie, no other page can make the browser send it.

const KEY = "pliantdb.credentials";

export interface Credentials {
  token: string;
  /** Whether the dashboard created the session, and so must end it. */
  ownsSession: boolean;
}

export function credentials(): Credentials | null {
  return JSON.parse(sessionStorage.getItem(KEY) ?? "null");
}

export function setCredentials(value: Credentials | null) {
  if (value) sessionStorage.setItem(KEY, JSON.stringify(value));
  else sessionStorage.removeItem(KEY);
}
