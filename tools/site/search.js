// Chooses and ranks the results of a search. The index, the stemmer and the page of results are Sphinx's.
//
// Sphinx demands every word of a query, so one word that the manual lacks finds nothing. It also splits flags into
// words, and lists equal pages alphabetically. Here each word adds to a page's score: more if it is rare, and more
// if it is in a heading or among the page's search words. search.py defines `searchData`.
(() => {
  // What a word counts, by the best place where a page has it.
  const IN_TOPIC = 3, IN_HEADING = 2, IN_TEXT = 1;
  // What a word counts in addition, if the query has the whole heading or topic that contains the word.
  const IN_WHOLE_PHRASE = 2;
  const EXACT_NAME = 10;
  // Most readers have a job to do, so the guides come before commands, exercises, design pages and the changelog.
  const PAGE_WEIGHTS = [
    [/^docs\/design\/adr\//, 0.5],
    [/^(docs\/(design|workbook)\/|CHANGELOG)/, 0.65],
    [/^docs\/(README|reference\/cli|tutorial\/(scenarios|compose))/, 0.75],
    [/^docs\/how-to\//, 1],
    [/^/, 0.95],
  ];
  // Pages with less than this share of the best score are not listed.
  const CUTOFF = 0.15;

  const stemmer = new Stemmer();
  const stem = (word) => stemmer.stemWord(word);
  const split = (text) =>
    splitQuery(text.toLowerCase().replace(/(can|won|n)['’]t\b|cannot/g, " not").replace(/['’]s\b/g, ""));
  const listStems = (text) => split(text).filter((word) => !/^(an?|the|your|\d)$/.test(word)).map(stem);
  const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
  const byScore = (first, second) => second.score - first.score;

  // A page's topics are its title, its file name and its entries in search_words.toml.
  function loadPages({ docnames, titles, alltitles }) {
    const pages = docnames.map((name, number) => {
      const words = searchData.pages[name.replace(/^docs\//, "")]?.split(",") ?? [];
      const topics = [titles[number], name.replace("/README", "").split("/").pop(), ...words].map(listStems);
      return { name, number, title: titles[number], topics, headings: [] };
    });
    for (const [text, places] of Object.entries(alltitles)) {
      const stems = listStems(text.replace(/^strongroom\b/, ""));
      for (const [number, anchor] of places) if (anchor) pages[number].headings.push({ text, anchor, stems });
    }
    return pages.filter((page) => page.title); // pages that are excluded from the search have none
  }

  // Return one word of a query: the stems that stand for it, the pages with one of them, and how much it counts.
  function parseWord(word, pages, { terms, titleterms, docnames }) {
    if (stopwords.has(word)) return { stems: [stem(word)], found: new Set(), rarity: 0.7, isStopword: true };
    const british = word.replace(/(?<=\w\w[iy])z/, "s").replace(/(?<=\w{3})or(?=s?$)/, "our");
    const synonyms = searchData.synonyms.map(listStems).filter((group) => group.includes(stem(word)));
    const stems = [stem(word), stem(british), ...synonyms.flat()];
    const known = [...Object.keys(terms), ...Object.keys(titleterms), ...pages.flatMap((page) => page.topics.flat())];
    if (word.length > 2 && !stems.some((term) => known.includes(term))) {
      const start = word.slice(0, Math.max(5, word.length - 2)); // the word may be incomplete, or end in a typo
      stems.push(...known.filter((term) => term.startsWith(start)));
    }
    const lookUp = (index) => stems.flatMap((term) => (Object.hasOwn(index, term) ? index[term] : []));
    const found = new Set([...lookUp(terms), ...lookUp(titleterms)]);
    return { stems, found, rarity: Math.log(1 + docnames.length / (found.size + 5)) };
  }

  const isIn = (word, phrase) => word.stems.some((term) => phrase.includes(term));
  const sumRarity = (words) => sum(words.map((word) => word.rarity));

  // Score a heading or topic by the words that it shares with the query. All other words lower the score.
  function scorePhrase(phrase, words) {
    const shared = words.filter((word) => isIn(word, phrase));
    if (shared.every((word) => word.isStopword)) return 0;
    const shareOfPhrase = Math.min(shared.length / phrase.length, 1);
    const shareOfQuery = sumRarity(shared) / sumRarity(words);
    return sumRarity(shared) * shareOfPhrase ** 2 * Math.sqrt(shareOfQuery);
  }

  // Score a page by where it has each word. A topic of which the query has only a part counts like a heading.
  function scoreWords(page, words) {
    const asked = words.flatMap((word) => word.stems);
    const topics = page.topics.filter((topic) => topic.every((term) => asked.includes(term))).flat();
    const headings = [...page.topics, ...page.headings.map(({ stems }) => stems)].flat();
    const weigh = (word) => {
      if (isIn(word, topics)) return IN_TOPIC;
      if (isIn(word, headings)) return IN_HEADING;
      return word.found.has(page.number) ? IN_TEXT : 0;
    };
    return sum(words.filter((word) => !word.isStopword).map((word) => word.rarity * weigh(word)));
  }

  // Return a page's result, which leads to a section if its heading fits the query better than the title does.
  function scorePage(page, words, query) {
    const sections = page.headings.map((heading) => ({ heading, score: scorePhrase(heading.stems, words) }));
    const [section] = sections.sort(byScore);
    const [inTitle, ...inTopics] = page.topics.map((topic) => scorePhrase(topic, words));
    const inPhrase = Math.max(inTitle, ...inTopics, section?.score ?? 0);
    const weight = PAGE_WEIGHTS.find(([pattern]) => pattern.test(page.name))[1];
    let score = weight * (scoreWords(page, words) + IN_WHOLE_PHRASE * inPhrase + inTitle / 2);
    // Whoever types the exact name of a command or an exercise wants that page, whatever its kind.
    const names = [page.name.split("/").pop(), page.title.toLowerCase(), section?.heading.text];
    if (words.length > 1 && [query, `strongroom ${query}`].some((name) => names.includes(name))) score += EXACT_NAME;
    const heading = section?.score > Math.max(inTitle, inPhrase / 4) ? section.heading : undefined;
    return { page, heading, label: heading ? `${page.title} > ${heading.text}` : page.title, score };
  }

  // Return a result for each command with a flag of the query. If the query also names a command, that comes first.
  function findFlags(query, pages) {
    const typed = query.split(/[^\w-]+/);
    const isBareFlag = /^\w+(-\w+)+$/.test(query);
    const flags = (isBareFlag ? [`--${query}`] : typed).filter((flag) => Object.hasOwn(searchData.flags, flag));
    const results = flags.flatMap((flag) =>
      searchData.flags[flag].map(([name, command], position, places) => {
        const page = pages.find((page) => page.name === name);
        const heading = page.headings.find(({ text }) => text === command);
        const named = command.split(" ").filter((word) => typed.includes(word)).length;
        const isFirstOfGroup = places[position - 1]?.[0] !== name;
        return { page, heading, label: `${command} ${flag}`, score: 2 * named + isFirstOfGroup };
      }),
    );
    return results.sort(byScore);
  }

  let pages;
  Search._performSearch = (typed) => {
    pages ??= loadPages(Search._index);
    const query = typed.trim();
    const words = [...new Set(split(query))].map((word) => parseWord(word, pages, Search._index));
    const ranked = pages.map((page) => scorePage(page, words, query.toLowerCase())).sort(byScore);
    const flags = findFlags(query, pages);
    const others = ranked.filter(({ score }) => score > CUTOFF * ranked[0].score);
    const results = [...flags, ...others.filter(({ page }) => !flags.some((flag) => flag.page === page))];
    // Sphinx shows the last result first.
    return results
      .map(({ page, heading, label, score }) => [page.name, label, heading ? `#${heading.anchor}` : "", null, score])
      .reverse();
  };
})();
