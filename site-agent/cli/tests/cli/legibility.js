(() => {
  // Returns a sentence for each text that is cut off, needs sideways scrolling, or is too faint.
  const MIN_CONTRAST = 4.5; // WCAG 2, level AA
  const parseColour = (css) => css.match(/[\d.]+/g).map(Number);
  const blend = ([r, g, b, alpha = 1], below) =>
    [r, g, b].map((value, i) => value * alpha + below[i] * (1 - alpha));
  const luminance = (colour) => {
    const [r, g, b] = colour.map((value) => value / 255)
      .map((value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const background = (element) => {
    if (!element) return [255, 255, 255];
    const below = background(element.parentElement);
    if (!element.matches("rect + text"))
      return blend(parseColour(getComputedStyle(element).backgroundColor), below);
    const bar = getComputedStyle(element.previousElementSibling);
    return blend([...parseColour(bar.fill), Number(bar.fillOpacity)], below);
  };

  const problems = [];
  const page = document.documentElement;
  if (page.scrollWidth > page.clientWidth) problems.push("the page scrolls sideways");
  const isDark = luminance(background(document.body)) < 0.5;
  if (isDark !== matchMedia("(prefers-color-scheme: dark)").matches)
    problems.push("the page ignores the colour scheme");

  const folded = document.querySelectorAll("details:not([open])");
  folded.forEach((details) => { details.open = true; });
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  const range = document.createRange();
  while (texts.nextNode()) {
    const { data: text, parentElement: element } = texts.currentNode;
    range.selectNode(texts.currentNode);
    const box = range.getBoundingClientRect();
    if (!text.trim() || box.width === 0) continue;
    const frame = element.closest("table, .card, .sites li, .lanes, article, body");
    if (box.right > Math.min(frame.getBoundingClientRect().right, page.clientWidth) + 1)
      problems.push(`cut off: ${text}`);
    const style = getComputedStyle(element);
    const behind = background(element);
    const ink = blend(parseColour(element.matches("text") ? style.fill : style.color), behind);
    const levels = [ink, behind].map((colour) => luminance(colour) + 0.05);
    const contrast = Math.max(...levels) / Math.min(...levels);
    if (contrast < MIN_CONTRAST) problems.push(`contrast ${contrast.toFixed(1)}: ${text}`);
  }
  folded.forEach((details) => { details.open = false; });
  return problems;
})()
