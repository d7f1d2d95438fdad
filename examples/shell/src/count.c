#include "count.h"

#include <ctype.h>

int count_words(FILE *text) {
  int words = 0, previous = ' ';
  for (int letter; (letter = fgetc(text)) != EOF; previous = letter) words += isspace(previous) && !isspace(letter);
  return words;
}
