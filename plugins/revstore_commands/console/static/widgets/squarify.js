// The squarified treemap layout of Bruls, Huizing and van Wijk.

// Divide a rectangle among positive weights; return a rectangle for each, in order.
export function squarify(weights, { x, y, width, height }) {
  const total = weights.reduce((sum, weight) => sum + weight, 0);
  const areas = weights.map((weight) => (weight / total) * width * height);
  const boxes = [];
  while (boxes.length < areas.length) {
    const side = Math.min(width, height);
    const row = [areas[boxes.length]];
    for (const area of areas.slice(boxes.length + 1)) {
      if (worstRatio([...row, area], side) > worstRatio(row, side)) break;
      row.push(area);
    }
    const depth = row.reduce((sum, area) => sum + area, 0) / side;
    const isColumn = width >= height;
    let offset = 0;
    for (const length of row.map((area) => area / depth)) {
      if (isColumn) boxes.push({ x, y: y + offset, width: depth, height: length });
      else boxes.push({ x: x + offset, y, width: length, height: depth });
      offset += length;
    }
    if (isColumn) [x, width] = [x + depth, width - depth];
    else [y, height] = [y + depth, height - depth];
  }
  return boxes;
}

function worstRatio(row, side) {
  const squared = (row.reduce((sum, area) => sum + area, 0) / side) ** 2;
  return Math.max(Math.max(...row) / squared, squared / Math.min(...row));
}
