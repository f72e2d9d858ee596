import { Suspense, lazy, useEffect, useRef, useState } from "react";
import { PATIENT, app, useStatus } from "./app";
import { useWatch } from "./useWatch";

const Authors = lazy(() => import("./Authors"));
const IS_SECOND = import.meta.env.MODE === "second";

function Failure({ error }: { error?: Error }) {
  return error && <p role="alert">{error.message}</p>;
}

function Connection() {
  const status = useStatus();
  if (!status?.connected) return <p id="status">offline</p>;
  return <p id="status">{status.isOtherRelease ? "other release" : "same release"}</p>;
}

/** It watches a method and uses an argument that only the second release has. */
function Counts({ name }: { name: string }) {
  const count = useWatch(app.boards(name).count, {}, [name]);
  const later = useWatch(app.boards(name).cards, { skip: 1 }, [name]);
  return (
    <>
      <p id="counts">{count.value} cards, {later.value?.length} after the first</p>
      <Failure error={count.error ?? later.error} />
    </>
  );
}

function NewCard({ name }: { name: string }) {
  const input = useRef<HTMLInputElement>(null);
  const [unsaved, setUnsaved] = useState(0);
  const [error, setError] = useState<Error>();

  async function save(method: "add" | "shout") {
    if (!input.current?.value) return;
    const text = input.current.value;
    input.current.value = "";

    setUnsaved((count) => count + 1);
    await app.boards(name)[method]({ text }, PATIENT).catch(setError);
    setUnsaved((count) => count - 1);
  }

  useEffect(() => {
    const saveDraft = () => save("add");
    addEventListener("pagehide", saveDraft);
    return () => removeEventListener("pagehide", saveDraft);
  }, [name]);

  return (
    <>
      <input ref={input} aria-label="Card" onKeyDown={({ key }) => key === "Enter" && save("add")} />
      <button id="add" onClick={() => save("add")}>Add</button>
      {IS_SECOND && <button onClick={() => save("shout")}>Shout</button>}
      <p id="unsaved">{unsaved} unsaved</p>
      <Failure error={error} />
    </>
  );
}

export function Board({ name }: { name: string }) {
  const { value: cards, error } = useWatch(app.boards(name).cards, {}, [name]);
  const [showsAuthors, setShowsAuthors] = useState(false);
  return (
    <>
      <h1>{name}</h1>
      <p id="release">{import.meta.env.MODE}</p>
      <Connection />
      <NewCard name={name} />
      {IS_SECOND && <Counts name={name} />}
      <button onClick={() => setShowsAuthors(true)}>Authors</button>
      <Suspense>{showsAuthors && <Authors cards={cards ?? []} />}</Suspense>
      <Failure error={error} />
      {cards && <ol>{cards.map(([author, text], index) => <li key={index}>{author}: {text}</li>)}</ol>}
    </>
  );
}
