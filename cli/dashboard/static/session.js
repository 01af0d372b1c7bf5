// Exchange the URL's one-time key for the token, and open WebSockets with it.
//
// The token is kept in localStorage, which only this origin can read. A cookie would also be sent to other ports.

export const LOCKED = 4401; // the close code for a wrong token
export const TOKEN_KEY = "pyswarm-token";

let tokenInMemory = ""; // for a browser that blocks storage

/** If the URL has a key, remove it from the address bar and redeem it. A refused key leaves the token as it was. */
export async function redeemKey() {
  const key = new URLSearchParams(location.hash.slice(1)).get("k");
  if (!key) return;
  history.replaceState(history.state, "", location.pathname + location.search);
  const response = await fetch("/session", { method: "POST", body: key });
  if (!response.ok) return;
  tokenInMemory = await response.text();
  try {
    localStorage.setItem(TOKEN_KEY, tokenInMemory);
  } catch (error) {
    console.warn("The token cannot be stored, so other tabs need their own link.", error);
  }
}

function token() {
  try {
    return localStorage.getItem(TOKEN_KEY) ?? tokenInMemory;
  } catch {
    return tokenInMemory;
  }
}

/** Resolve with an open WebSocket that has sent the token, or reject if the server does not answer. */
export function openSocket(path) {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(`ws://${location.host}${path}`);
    socket.addEventListener("open", () => {
      socket.send(token());
      resolve(socket);
    });
    socket.addEventListener("error", () => reject(new Error("the dashboard does not answer")));
  });
}
