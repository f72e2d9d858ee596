// The dashboard's view of one user's newest messages.

/** @typedef {{id: string, text: string, from?: string, sent_at: string}} Message */

const MESSAGES_MAX = 200;
const RECONNECT_AFTER_MS = 2000;

/** The user whose messages are shown. */
let chatUser = "";

/** @param {Message} message */
function addMessage({ id, text, from, sent_at: sentAt }) {
  const log = find("#messages");
  const lines = /** @type {HTMLElement[]} */ ([...log.children]);
  if (lines.some((line) => line.dataset.id === id)) return;

  const line = make("p", "", make("small", "", `${new Date(sentAt).toLocaleString()} `), make("b", "", from ? `${from} ` : ""), text);
  const isAtEnd = log.scrollTop + log.clientHeight > log.scrollHeight - 40;
  line.dataset.id = id;
  log.insertBefore(line, lines.find((other) => (other.dataset.id ?? "") > id) ?? null);
  if (lines.length >= MESSAGES_MAX) log.firstElementChild?.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

/**
 * Follows a log until the connection ends. `EventSource` cannot send a password.
 * @param {string} path @param {AbortSignal} signal
 */
async function followChat(path, signal) {
  // The stream is opened first, so that no message falls between the page and the stream.
  const stream = await request(`${path}/stream`, { accept: "text/event-stream", signal });
  (await get(`${path}/messages?before=end&limit=50`, signal)).messages.forEach(addMessage);
  show("#chat-state", "live");

  let rest = "";
  for await (const piece of pieces(stream)) {
    const lines = (rest + piece).split("\n");
    rest = lines.pop() ?? "";
    lines.filter((line) => line.startsWith("data:")).forEach((line) => addMessage(JSON.parse(line.slice(5))));
  }
}

async function openChat() {
  const signal = beginRequests();
  chatUser = field("chat-user", "user").value;
  show("#messages");
  show("#chat-state");

  while (!signal.aborted) {
    try {
      await followChat(`/chat/users/${encodeURIComponent(chatUser)}`, signal);
    } catch (error) {
      if (signal.aborted || (error instanceof Refusal && error.status < 503)) throw error;
    }
    show("#chat-state", "reconnecting");
    await pause(RECONNECT_AFTER_MS);
  }
}

async function sendMessage() {
  if (field("chat-user", "user").value !== chatUser) attempt("#chat-error", openChat);
  const [from, text] = [field("send", "from"), field("send", "text")];
  const sent = text.value;
  await post(`/chat/users/${encodeURIComponent(chatUser)}/messages`, { text: sent, from: from.value || undefined });
  if (text.value === sent) text.value = "";
}

onSubmit("chat-user", "#chat-error", openChat);
onSubmit("send", "#chat-error", sendMessage);
onOpen("chat", "#chat-error", openChat);
