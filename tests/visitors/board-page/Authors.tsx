// This part is loaded on demand, so it is a file of its own in each release.

export default function Authors({ cards }: { cards: [string, string][] }) {
  const authors = [...new Set(cards.map(([author]) => author))].sort();
  return <p id="authors">{authors.join(" and ")}, says the {import.meta.env.MODE} release</p>;
}
