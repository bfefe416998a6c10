use super::*;

/// Each language's alphabet, and some of its endings. Greek also has the stems that its rules name.
const WORD_PARTS: [(&str, &str); 18] = [
    ("abcdefghijklmnopqrstuvwxyz", "s es ies sses ed eed ing ly ingly ational tion izer ness ful ment ative e y ll"),
    ("ابتثجحخدذرزسشصضطظعغفقكلمنهويءآأؤإئةىـًَّ", "ال بال كال لل ها هم هما كم كما نا ني ات ون ين ان وا تما تمو ة ي س ست"),
    (
        "abcdefghijklmnopqrstuvwxyzæøå",
        "hed ethed ered erede ende erne ere en heden er heder ens ernes et igst lig løst s",
    ),
    ("abcdefghijklmnopqrstuvwxyzäëïöüáéíóúè", "heden ene en se s heid end ing ig lijk baar bar e kk dd tt aa ee"),
    (
        "abdefghijklmnoprstuvyäö",
        "kin kaan kö han pä sti si ni nsa mme an ään hin siin seen den tten ssa lla ksi mpi ejä",
    ),
    (
        "abcdefghijlmnopqrstuvxyzâàçëéêèïîôûù",
        "ance ique isme atrice ation logie usion ement ité if eaux euse amment irent é er ais ière",
    ),
    ("abcdefghijklmnopqrstuvwxyzäöüß", "em ern er e en es s est st end ung ig ik isch lich heit keit nis"),
    (
        "αβγδεζηθικλμνξοπρστυφχψωάέήίόύώϊϋΐΰ",
        "αν ευρ υδι αθ σερπ ρ ισα ισε ισαμε ετε ανε αμε αγαμε ικα ικο ιζει ουσα αγα ησε ματα ακι ιστοσ ια οντασ εστε ω",
    ),
    (
        "abcdefghijklmnoprstuvyzáéíóöőúüű",
        "al el ba ben ra nak val től ként ért á é stul aké ék unk ink jaim aitok ak ök k",
    ),
    (
        "abcdefghilmnopqrstuvzàèéìòù",
        "ci gliela sene ando endo anza ico ismo abile azione logia uzione amente ità ivo erebbero",
    ),
    (
        "abcdefghijklmnopqrstuvwxyzæøå",
        "a e ede ande ene hetene en heten ar er heter as ens et ast ert erte leg elig slov s dt",
    ),
    (
        "abcdefghijlmnopqrstuvxzáâãçéêíóôõúü",
        "eza ico ismo ável amento ação ações logia ução ência mente idade ivo ira ariam ão ç",
    ),
    (
        "abcdefghijlmnoprstuvxzâîăşţșț",
        "ul ului ele ilor ile atei aţie abilitate ivitate icator ător iune ism ează ească serăm",
    ),
    ("абвгдеёжзийклмнопрстуфхцчшщъыьэюя", "в вши вшись ее ими ого ющ нн ся сь ла ете ено ует ами иям ость ост ейш ь и"),
    (
        "abcdefghijlmnopqrstuvxyzáéíñóúü",
        "me selas nos iéndo ándo ár yendo anza ico amiento ación logía ución mente idad aríamos",
    ),
    (
        "abcdefghijklmnopqrstuvwxyzäåö",
        "a arna heterna ad ade ande arne aste en heten er arnas ens at het lig els löst fullt s",
    ),
    ("அஆஇஈஉஊஎஏஐஒஓகஙசஞடணதநபமயரலவழளறனாிீுூெேைொோ்", "கள் ுக்கள் ும் ை ில் ுக்கு ின் ால் ோடு கிறான் கின்ற த்த ேன் ார்கள் ப்பு வ் ா ோ"),
    (
        "abcçdefgğhıijklmnoöprsştuüvyz",
        "lar ler ları ım iniz sın dır miş ydı yken casına nda ndan ki nın yla ca su ad soy",
    ),
];

/// Every pair of parts, alone and before each ending.
fn words(alphabet: &str, endings: &str) -> Vec<String> {
    let endings = Vec::from_iter(endings.split(' '));
    let letters = Vec::from_iter(alphabet.chars().map(String::from));
    let parts = Vec::from_iter(letters.iter().map(String::as_str).chain(endings.iter().copied()));
    let mut words = Vec::from_iter(parts.iter().map(|part| part.to_string()));
    for first in &parts {
        words.extend(parts.iter().map(|second| format!("{first}{second}")));
    }
    for first in &endings {
        for second in &parts {
            words.extend(endings.iter().map(|third| format!("{first}{second}{third}")));
        }
    }
    words
}

fn analyzer(language: &str) -> Analyzer {
    let mut analyzer = Analyzer::default();
    analyzer.set_language(language.as_bytes()).unwrap();
    analyzer
}

#[test]
fn every_word_has_a_stem_and_stored_stems_are_unchanged() {
    let mut repaired = BTreeSet::new();
    for ((language, algorithm), (alphabet, endings)) in LANGUAGES.into_iter().zip(WORD_PARTS) {
        let analyzer = analyzer(language);
        let mut shortened = 0;
        for word in words(alphabet, endings).iter().filter(|word| word.len() <= NATURAL_WORD_BYTES_MAX) {
            let stem = analyzer.stem(word.as_bytes());
            shortened += usize::from(stem.len() < word.len());
            // Release 0.1.6 has stored this result.
            match containment::expect_panic(|| Stemmer::create(algorithm).stem(word)) {
                Some(stored) => assert_eq!(stem, stored.as_bytes(), "{language}: {word}"),
                None => _ = repaired.insert(language),
            }
        }
        assert!(shortened > 1000, "{language}: only {shortened} words have an ending");
    }
    assert_eq!(repaired, ["greek"].into());
}

#[test]
fn greek_words_that_the_library_cannot_stem_lose_their_ending() {
    for (word, stem) in [("ανεύρετε", "ανευρετ"), ("υδιαθετε", "υδιαθετ"), ("ισαισαμε", "ισα")]
    {
        assert_eq!(analyzer("greek").stem(word.as_bytes()), stem.as_bytes());
    }
}
